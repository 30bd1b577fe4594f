"""The classes of a notebook behave in another process as they do in the notebook."""

from __future__ import annotations

import json
import subprocess
import sys

from mpreg_lab.values.payload import Payload

IMPORTS = "import abc, dataclasses, datetime, enum, functools, typing, attrs, pydantic\nfrom enum import *\n"
NOTEBOOKS = {
    "members with attributes": """
class Coin(Enum):
    DIME = 10, "silver"
    TEN = 10, "silver"
    def __init__(self, cents, colour): self.cents, self.colour = cents, colour
    def worth(self, other=DIME): return self.cents + Coin.DIME.cents
def check(coin=Coin.DIME): return coin.worth(), Coin.TEN is coin, list(Coin), Coin((10, "silver")), Coin["TEN"].colour
""",
    "members with a constructor": """
class Unit(str, Enum):
    METRE = "m", 1.0, "metre"
    def __new__(cls, text, factor, other):
        member = str.__new__(cls, text.upper())
        member._value_, member.factor = text, factor
        cls._value2member_map_[other] = member
        return member
    @classmethod
    def _missing_(cls, value): return cls.METRE if value == "?" else None
def check(): return Unit.METRE.factor, Unit.METRE + "", Unit("m"), Unit("metre"), Unit("?"), Unit.METRE.value
""",
    "flags": """
class Code(IntFlag):
    LOW = 6
    HIGH = 40
class Right(Flag, boundary=CONFORM):
    NONE = 0
    READ = auto()
    WRITE = auto()
    ALL = READ | WRITE
    EXECUTE = auto()
    def reads(self): return Right.READ in self
def check(code=Code.LOW | Code.HIGH, right=Right.READ | Right.EXECUTE):
    return int(code), Code.HIGH, ~Right.READ, Right(15), Right.ALL.reads(), list(Right), right, Right.NONE
""",
    "enums of other data types": """
@dataclasses.dataclass
class Size:
    width: int
class Paper(Size, Enum):
    A4 = 210
class Day(datetime.date, Enum):
    FIRST = 2024, 1, 1
class Point(typing.NamedTuple):
    x: int
    y: int
class Corner(Point, Enum):
    TOP = 0, 1
class Base(StrEnum):
    def shout(self): return self.upper()
class Colour(Base):
    RED = auto()
    value = auto()
class Odd(Enum):
    LIST = [1]
    OBJECT = Size(1).__class__
    NAN = float("nan")
Made = IntEnum("Made", "A B")
def check(odd=Odd.NAN):
    return Paper.A4.width, Day.FIRST.year, Corner.TOP.y, Colour.RED.shout(), list(Colour), Odd([1]), odd, Made.B + 1
""",
    "dataclasses": """
@dataclasses.dataclass(frozen=True, slots=True, order=True)
class Row:
    name: str
    tags: list = dataclasses.field(default_factory=list, metadata={"unit": "m"})
def check(row=Row("a")):
    required = [field.name for field in dataclasses.fields(Row) if field.default is dataclasses.MISSING]
    return required, dataclasses.replace(row, name="b"), dataclasses.asdict(row), row < Row("b")
""",
    "pydantic and attrs": """
T = typing.TypeVar("T")
class Kind(Enum):
    A = "a"
class Item(pydantic.BaseModel):
    kind: Kind = Kind.A
    count: int = pydantic.Field(1, gt=0)
    _seen: list = pydantic.PrivateAttr(default_factory=list)
    @pydantic.field_validator("count")
    @classmethod
    def doubled(cls, count): return 2 * count
class Box(pydantic.BaseModel, typing.Generic[T]):
    item: T
@attrs.define
class Part:
    size: int = attrs.field(converter=int)
def check(box=Box[Item](item=Item(count=2))):
    return box.model_dump(), Item(kind="a", count="3"), box.item._seen, Item.model_json_schema(), Part("1")
""",
    "registries": """
MODELS = {}
class Model(abc.ABC):
    def __init_subclass__(cls, *, family): MODELS[family, cls.name] = cls
    @abc.abstractmethod
    def fit(self): ...
class Tree(Model, family="trees"):
    name = "tree"
    def fit(self): return super().fit(), 1
class Counting(type):
    def __new__(meta, name, bases, body): return super().__new__(meta, name, bases, body | {"size": len(body["items"])})
class Counted(metaclass=Counting):
    items = 1, 2
def check(): return MODELS, Tree().fit(), Model.__abstractmethods__, Counted.size, Model.__subclasses__()
""",
    "order and names": """
class Defaults:
    rate = 1
class Settings(Defaults):
    width = 2
    rate = 1
    class Inner:
        __slots__ = ("__depth",)
def check(): return [name for name in vars(Settings) if name[0] != "_"], Settings.Inner, Settings.Inner.__slots__
""",
    "typing": """
T, P, Id = typing.TypeVar("T"), typing.ParamSpec("P"), typing.NewType("Id", int)
class Stack(typing.Generic[T]): ...
class Numbers(Stack[int]): ...
class Record(typing.TypedDict, total=False):
    id: Id
@typing.runtime_checkable
class Sized(typing.Protocol):
    def __len__(self): ...
def check(call: typing.Callable[P, T] = None):
    return Id(3), Stack[str], Numbers.__orig_bases__, Record(id=1), Record.__optional_keys__, isinstance([], Sized)
""",
}
LOAD = """
import json, sys
from mpreg_lab.values.payload import Payload
heads = json.load(sys.stdin)
print(json.dumps({name: repr(Payload.packed(bytes.fromhex(head)).value()()) for name, head in heads.items()}))
"""


def run_notebook(text):
    names = {"__name__": "__main__"}
    exec(compile(IMPORTS + text, "cell", "exec", dont_inherit=True), names)
    return names


def test_classes_that_are_sent_as_code_behave_like_their_originals():
    checks = {name: run_notebook(text)["check"] for name, text in NOTEBOOKS.items()}
    heads = {name: Payload(check).pack()[0].hex() for name, check in checks.items()}

    other = subprocess.run(
        [sys.executable, "-c", LOAD], input=json.dumps(heads), capture_output=True, text=True, check=False
    )

    assert other.stderr == ""
    assert json.loads(other.stdout) == {name: repr(check()) for name, check in checks.items()}


def test_a_model_does_not_take_the_variables_of_its_notebook_along():
    names = run_notebook("unused = 'unrelated text'\nclass Order(pydantic.BaseModel):\n    id: int")

    assert b"unrelated text" not in bytes(Payload(names["Order"](id=1)).pack()[0])


def test_a_class_that_returns_to_the_notebook_is_not_defined_again():
    names = run_notebook(NOTEBOOKS["registries"])

    tree = Payload.packed(*Payload(names["Tree"]()).pack()).value()

    assert type(tree) is names["Tree"]
    assert list(names["MODELS"].values()) == names["Model"].__subclasses__() == [names["Tree"]]
