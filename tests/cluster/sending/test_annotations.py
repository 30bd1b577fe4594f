"""Annotations, aliases, structs, sentinels and lazy imports of a notebook reach nodes and cache keys."""

import sys
from textwrap import dedent
from types import ModuleType

import pytest

from mpreg_lab import LocalCluster, parallel_map
from mpreg_lab.values.inspection import bytecode

IMPORTS = """
import dataclasses, functools, pickle, msgspec, pydantic, typing_extensions
from dataclasses import dataclass
from typing import *
from mpreg_lab import per_node
"""


def case(name, minor, source):
    """`work` gives another result when KIND is `float` instead of `int`."""
    return pytest.param(dedent(source), id=name, marks=pytest.mark.python(3, minor))


# fmt: off
CASES = [
    case("typed dict", 11, """
        Amount = KIND
        class Line(TypedDict):
            amount: Amount
        class Bill(TypedDict):
            lines: list[Line]
        def work(x):
            class Paid(Bill):
                day: int
            return msgspec.convert({"lines": [{"amount": x}], "day": 1}, Paid)
    """),
    case("plain class and named tuple", 11, """
        class Plain:
            size: KIND
            def grow(self, by: KIND) -> None: ...
        class Pair(NamedTuple):
            first: Plain
        def work(x):
            return Pair(x), get_type_hints(Pair), get_type_hints(Plain), get_type_hints(Plain.grow)
    """),
    case("quoted names", 11, """
        @dataclass
        class Tree:
            leaf: "Optional[Leaf]"
            children: list["Tree"]
        @dataclass
        class Leaf:
            size: KIND
        def work(x):
            tree = msgspec.convert({"leaf": None, "children": [{"leaf": {"size": x}, "children": []}]}, Tree)
            return pickle.loads(pickle.dumps(tree))
    """),
    case("future annotations", 11, """
        from __future__ import annotations
        Amount = KIND
        class Line(typing_extensions.TypedDict):
            amount: Annotated[Amount, pydantic.Field(ge=0)]
        def work(x):
            return pydantic.TypeAdapter(Line).validate_python({"amount": str(x)})
    """),
    case("quoted name that cannot be sent", 11, """
        import threading
        class Service:
            lock = threading.Lock()
        @dataclass
        class Job:
            service: "Service | Undefined"
        def work(x):
            return Job(KIND(x))
    """),
    case("struct", 11, """
        class Event(msgspec.Struct, tag=True, rename="camel", kw_only=True):
            retry_count: Any = KIND(3)
            notes: list[str] = []
            def __post_init__(self):
                self.notes.append("made")
        class Click(Event, order=True):
            button_id: int
            after: "Click | None" = None
            kinds: ClassVar[int] = 2
        def work(x):
            text = msgspec.json.encode(Click(x, Click(0)))
            return text, msgspec.json.decode(text, type=Click), Click(1) < Click(2), Click.kinds
    """),
    case("options of a struct", 11, """
        class Point(msgspec.Struct, frozen=True, array_like=KIND is int):
            x: int
        def work(x):
            return {Point(x)}, msgspec.json.encode(Point(x))
    """),
    case("alias of typing_extensions", 11, """
        Sizes = typing_extensions.TypeAliasType("Sizes", list[KIND])
        def work(x):
            return Sizes, pydantic.TypeAdapter(Sizes).validate_python([x])
    """),
    case("counter that newer Pythons cannot pickle", 14, """
        from itertools import count
        NUMBERS = count(KIND(-2), 3), count()
        def work(x):
            return repr(NUMBERS)
    """),
    case("recursive and generic aliases", 12, """
        type Nested[T] = T | list[Nested[T]]
        type Sizes = Nested[KIND]
        type Call[*Ts, **P] = Callable[P, tuple[*Ts]]
        type Unused = list[Undefined]
        @dataclass
        class Shape:
            sizes: Sizes
        def work(x: Unused):
            return Sizes, repr(Call.__value__), pydantic.TypeAdapter(Shape).validate_python({"sizes": [x, [x]]})
    """),
    case("generic classes and functions", 12, """
        class Chain[T: Chain, U: Undefined, V: (int, str), *Ts, **P]: ...
        class Box[T: KIND](pydantic.BaseModel):
            item: T
        def work[T](x: T) -> T:
            first, _, third, *rest = Chain.__type_params__
            limits = first.__bound__, third.__constraints__
            return Box(item=x), Box[str](item="a"), limits, repr((rest, work.__type_params__))
    """),
    case("defaults of type variables", 13, """
        Old = TypeVar("Old", default=str, covariant=True)
        class Box[T = KIND](msgspec.Struct):
            item: T
        def work(x):
            return Box[int](x), Box.__type_params__[0].__default__, Old.__default__, repr(Old)
    """),
    case("class that names itself", 14, """
        unrelated = (line for line in "no generator can be sent")
        @dataclass(slots=True)
        class Tree:
            leaf: Leaf
            parent: Tree | None = None
            def root(self) -> Tree: ...
        class Leaf(pydantic.BaseModel):
            size: KIND
            twin: Leaf | None = None
        def work(x):
            return Tree(get_type_hints(Tree)["leaf"](size=x, twin={"size": 0}))
    """),
    case("names for type checkers", 14, """
        unrelated = (line for line in "no generator can be sent")
        @dataclass
        class Job:
            table: pd.DataFrame | None
        class Row(NamedTuple):
            cells: list[Cell]
        class Options(TypedDict):
            cell: Cell
        @per_node
        def model(size: Size) -> Model:
            return size
        @functools.cache
        def convert(x: functools.Missing):
            return KIND(x)
        def work(x: Series[int], *, scale: Scale = 2) -> Job:
            return Job(Row([convert(x) * model(scale)])), Options(cell=1)
    """),
    case("lazy imports", 15, """
        lazy import wsgiref.headers
        lazy import xml.sax.saxutils
        lazy import not_installed
        lazy from not_installed.parts import part
        lazy from builtins import KIND as convert
        def work(x):
            if x < 0:
                return not_installed.value
            try:
                part()
            except ImportError as error:
                return error.name, convert(x), xml.sax.saxutils.escape("<"), len(wsgiref.headers.Headers())
    """),
    case("sentinels", 15, """
        UNSET = sentinel("UNSET", repr="<KIND>")
        TABLE = frozendict(default=UNSET, other=sentinel("UNSET"))
        def work(x, given: int | UNSET = UNSET):
            return given, repr(given), [given is each for each in TABLE.values()], dataclasses.MISSING
    """),
]
# fmt: on


@pytest.fixture(
    scope="module", params=[pytest.param(False, marks=pytest.mark.weekly), True], ids=["threads", "processes"]
)
def cluster(request):
    with LocalCluster(1, processes=request.param) as cluster:
        yield cluster


@pytest.fixture
def cell(monkeypatch):
    """Runs a cell in the module `__main__`, and returns the variables."""
    main = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", main)

    def run(source, restart=False):
        if restart:
            for name in [name for name in vars(main) if not name.startswith("__")]:
                delattr(main, name)
            run(IMPORTS)
        exec(source, vars(main))
        return main

    run(IMPORTS)
    return run


def cached_call(cluster, function):
    """Return the result for the item 1, and whether it is from the cache."""
    with cluster.open_run() as run:
        future = cluster.options(cache=True).submit(function, 1)
    [step] = run.record.steps.values()
    return future.result(), step.status.value == "cached"


@pytest.mark.parametrize("source", CASES)
def test_a_definition_works_as_in_plain_python_and_is_cached_until_it_changes(cluster, cell, source):
    for kind, is_known in ("int", False), ("int", True), ("float", False):
        # Without a restart, the fields of a dataclass that names itself have its earlier definition.
        work = cell(source.replace("KIND", kind), restart=is_known).work

        result, is_cached = cached_call(cluster, work)
        results = parallel_map(work, [1])

        assert repr([result, *results]) == repr([work(1)] * 2)
        assert results == [work(1)]
        assert is_cached == is_known


def test_a_quoted_name_has_its_latest_value(cluster, cell):
    work = cell("class Line:\n    amount: 'Amount'\ndef work(x):\n    return get_type_hints(Line)").work
    for kind in int, float:
        cell(f"Amount = {kind.__name__}")
        assert parallel_map(work, [1]) == [{"amount": kind}]


@pytest.mark.python(3, 15)
def test_a_sentinel_keeps_its_identity_as_an_item_and_as_a_cached_result(cluster, cell):
    for _ in range(2):
        main = cell("GAP = sentinel('GAP')\ndef work(x):\n    return x is GAP, GAP")
        assert parallel_map(main.work, [main.GAP, 1], cache=True) == [(True, main.GAP), (False, main.GAP)]


def test_nothing_is_taken_from_the_cache_on_a_python_with_unknown_instructions(cell, monkeypatch):
    monkeypatch.setattr(bytecode, "IS_KNOWN", False)
    work = cell("def work(x):\n    return x + 316").work
    with LocalCluster(1) as cluster:
        assert [cached_call(cluster, work) for _ in range(2)] == [(317, False)] * 2


@pytest.mark.parametrize("base", ["object", "TypedDict"])
@pytest.mark.parametrize("hint", ["Amount", "'Amount'"])
def test_an_alias_is_not_in_the_key_of_a_call_that_cannot_read_it(cluster, cell, base, hint):
    """Stored keys lack it, and would no longer be found."""
    source = f"""
import psutil
class Line({base}):
    amount: {hint}
def work(x):
    return callable(Line()), psutil.STATUS_IDLE, {base + hint!r}
"""
    calls = [cached_call(cluster, cell(f"Amount = {kind}{source}").work) for kind in ("int", "float")]

    is_text = hint != "Amount" or sys.version_info >= (3, 14)
    assert calls == [((False, "idle", base + hint), is_cached) for is_cached in (False, is_text)]


def test_a_call_with_a_model_is_cached_while_the_program_goes_on(cluster, cell):
    work = cell("class Order(pydantic.BaseModel):\n    size: int\ndef work(x):\n    return Order(size=x).size").work
    for status in "done", "cached":
        assert list(cluster.options(cache=True).map(work, ["7"])) == [7]
        assert [step.status.value for step in cluster.runs[-1].record.steps.values()] == [status]
