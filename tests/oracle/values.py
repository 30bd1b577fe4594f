"""The kinds of values in programs, as source text. `programs.py` explains the notation."""

from __future__ import annotations

from dataclasses import dataclass
from importlib.util import find_spec


@dataclass(frozen=True)
class Value:
    """A kind of value. It has a version for each number `n` from 1 to 5, and consecutive versions differ."""

    name: str
    make: str
    """Statements that assign the value to `v`. If the value has no `alter`, they use `n`."""
    alter: str = ""
    """Statements that change a small part of `v` in place, differently for each `n`."""
    classes: str = ""
    """The definitions that it needs. The class of the value is `$Kind`."""
    derive: str = "v"
    """What a step of a pipeline computes from `v`."""
    needs_pyarrow: bool = False
    refusal: tuple[str, ...] = ()
    """For a value that pickle refuses: the words of the error that may replace the result if it must be sent."""

    @property
    def functions(self) -> str:
        """The definitions of `$build(n)`, `$alter(v, n)` and `$derive(v)`."""
        lines = [f"def $build(n):\n    {self.make}"]
        lines += (
            ["    $alter(v, n)", "    return v", f"def $alter(v, n): {self.alter}"] if self.alter else ["    return v"]
        )
        return "\n".join([*lines, f"def $derive(v): return {self.derive}"])


def _class(head: str, *body: str) -> str:
    return "\n    ".join([head, *body, "def probe(self): return <k>"])


def _twins(name: str, first: str, second: str, *, needs_pyarrow: bool = False) -> Value:
    """Two values that are equal or have the same bytes, but are not the same."""
    return Value(name, f"v = {first} if n % 2 else {second}", needs_pyarrow=needs_pyarrow)


_PLAIN = (
    Value("large integer", "v = 1234567890123456789 + n"),
    Value("special floats", "v = (float('nan'), float('inf'), -0.0, 0.1 * n, 1j)"),
    Value("text", r"v = 'caf\udce9 \xb5\0' + str(n)"),
    Value("long text", "v = 'a' * 70_001 + str(n) + 'a' * 50_000"),
    Value("bytearray", "v = bytearray(300_000)", "v[123_457] = n"),
    Value("array.array", "v = array.array('i', range(30_000))", "v[12_347] = n"),
    Value("list", "v = [1, 'a', None, [2.5]]", "v[3][0] = n"),
    Value("long list", "v = list(range(20_000))", "v[12_347] = n"),
    Value("records", "v = [{'id': i, 'text': str(i) * 90} for i in range(260)]", "v[237]['id'] = n"),
    Value("large dict", "v = {i: str(i) for i in range(9_000)}", "v[7_001] = str(n)"),
    Value("list in a tuple", "v = (1, ('a', [0]))", "v[1][1][0] = n"),
    Value("shared list", "v = [[0]] * 2", "v[0][0] = n"),
    Value("list that contains itself", "v = [0]; v.append(v)", "v[0] = n"),
    Value("set of strings", "v = set('a an the of in on to at'.split())", "v.add(str(n))"),
    Value("large set", "v = {f'w{i}' for i in range(3_000)}", "v.discard(f'w{n}')"),
    Value("nested sets", "v = {'k': frozenset({('a', n), frozenset('xyz'), 'b', None})}"),
    Value("deque", "v = collections.deque([1, 2, 3], maxlen=3)", "v.append(n)"),
    Value("Counter", "v = collections.Counter('hello')", "v['l'] += n"),
    Value("OrderedDict", "v = collections.OrderedDict(b=1, a=2); v.move_to_end('b')", "v['a'] = n"),
    Value("defaultdict", "v = collections.defaultdict(list)", "v['a'].append(n)"),
    Value("defaultdict with a lambda", "v = collections.defaultdict(lambda: 7)", "v['a'] += n"),
    Value("ChainMap", "v = collections.ChainMap({}, {'a': 0})", "v.maps[1]['a'] = n"),
    Value("namespace", "v = types.SimpleNamespace(a=[0])", "v.a[0] = n"),
    Value("dates", "v = [datetime.datetime(2024, 10, 27, 2, n, fold=1, tzinfo=datetime.UTC), datetime.timedelta(n)]"),
    Value("exact numbers", "v = [decimal.Decimal('1.10') * n, fractions.Fraction(n, 7), uuid.UUID(int=n), range(n)]"),
    Value("path", "v = pathlib.PurePosixPath('a', str(n))"),
    Value("method of a pattern", "v = re.compile('a' * n).findall"),
    Value("random generator", "v = random.Random(0)", "v.seed(n)"),
    Value("function", "v = lambda: n"),
    Value("partial", "v = functools.partial(max, 0, n)"),
    _twins("1 and 1.0", "1", "1.0"),
    _twins("1 and True", "[1]", "[True]"),
    _twins("signed zero", "0.0", "-0.0"),
    _twins("list and tuple", "[1, 2]", "(1, 2)"),
    _twins("set and frozenset", "{1}", "frozenset({1})"),
    _twins("order of keys", "{'a': 1, 'b': 2}", "{'b': 2, 'a': 1}"),
    _twins("digits of a Decimal", "decimal.Decimal('1.0')", "decimal.Decimal('1.00')"),
    _twins("one list or two", "[[0]] * 2", "[[0], [0]]"),
)

_DATACLASS = "@dataclasses.dataclass"
_INIT = "def __init__(self): self.items = [0]"
_OBJECTS = (
    *(
        Value(name, "v = $Kind()", "v.items[0] = n", _class(*lines))
        for name, *lines in (
            ("object", "class $Kind:", _INIT),
            ("object with slots", "class $Kind:", "__slots__ = ('items', 'unset')", _INIT),
            ("object that equals all", "class $Kind:", _INIT, "__eq__ = lambda *_: True", "__hash__ = lambda _: 0"),
            ("object with __deepcopy__", "class $Kind:", _INIT, "def __deepcopy__(self, memo): return self"),
            ("abstract base", "class $Base(abc.ABC): pass\nclass $Kind($Base):", _INIT),
            ("metaclass", "class $Meta(type): pass\nclass $Kind(metaclass=$Meta):", _INIT),
            ("generic class", "class $Kind(typing.Generic[typing.AnyStr]):", _INIT),
        )
    ),
    *(
        Value(f"dataclass({how})", "v = $Kind([0])", "v.items[0] = n", _class(head, "items: list", "rate: int = <k>"))
        for how in ("", "frozen=True", "slots=True", "frozen=True, slots=True")
        for head in [f"{_DATACLASS}({how})\nclass $Kind:"]
    ),
    Value(
        "dataclass with a hidden field",
        "v = $Kind()",
        "v.hidden = n",
        _class(f"{_DATACLASS}\nclass $Kind:", "hidden: int = dataclasses.field(default=0, compare=False, repr=False)"),
    ),
    Value(
        "many dataclasses",
        "v = [$Kind(i) for i in range(230)]",
        "v[217].a = n",
        _class(f"{_DATACLASS}\nclass $Kind:", "a: int"),
    ),
    Value(
        "NamedTuple",
        "v = $Kind([0])",
        "v.items[0] = n",
        _class("class $Kind(typing.NamedTuple):", "items: list", "rate: int = <k>"),
    ),
    Value("namedtuple", "v = $Kind(n)", "", "$Kind = collections.namedtuple('$Kind', 'a b', defaults=[<k>])"),
    Value(
        "dict with attribute access",
        "v = $Kind(depth=0)",
        "v['depth'] = n",
        _class("class $Kind(dict):", "__getattr__ = dict.__getitem__"),
    ),
    Value("dict with attributes", "v = $Kind(a=1)", "v.unit = n", _class("class $Kind(dict):")),
    Value("list with attributes", "v = $Kind([1])", "v.unit = n", _class("class $Kind(list):")),
    Value("set with attributes", "v = $Kind('abc')", "v.unit = n", _class("class $Kind(set):")),
    Value("tuple with attributes", "v = $Kind((1, 2))", "v.unit = n", _class("class $Kind(tuple):")),
    Value("str with attributes", "v = $Kind('a')", "v.unit = n", _class("class $Kind(str):")),
    Value("float with attributes", "v = $Kind(1.5)", "v.unit = n", _class("class $Kind(float):")),
    Value("UserDict", "v = $Kind(a=1)", "v['a'] = n", _class("class $Kind(collections.UserDict):")),
    Value("method of an object", "v = $Kind([n]).copy_", "", _class("class $Kind(list):", "copy_ = lambda s: s[:]")),
)

_MEMBER = "v = list($Kind.__members__.values())[n % 2]"
_ENUMS = (
    Value("Enum", _MEMBER, "", _class("class $Kind(enum.Enum):", "A = <k>", "B = 'b'")),
    Value("IntEnum", _MEMBER, "", _class("class $Kind(enum.IntEnum):", "A = <k>", "B = 9")),
    Value("StrEnum", _MEMBER, "", _class("class $Kind(enum.StrEnum):", "A = 'a<k>'", "B = enum.auto()")),
    Value("Flag", "v = $Kind.A | $Kind(n % 2 * 2)", "", _class("class $Kind(enum.Flag):", "A = 1", "B = 2")),
    Value("IntFlag with several bits", _MEMBER, "", _class("class $Kind(enum.IntFlag):", "LOW = 6", "HIGH = 40")),
    Value("IntFlag without a name", "v = $Kind(8 * n + 1)", "", _class("class $Kind(enum.IntFlag):", "A = 1")),
    Value(
        "Enum with attributes",
        _MEMBER,
        "",
        _class("class $Kind(enum.Enum):", "A = 1, <k>", "B = 2, 0", "def __init__(self, a, b): self.total = a + b"),
    ),
    Value(
        "Enum with __new__",
        _MEMBER,
        "",
        _class(
            "class $Kind(enum.Enum):",
            "def __new__(cls, value, label):",
            "    member = object.__new__(cls)",
            "    member._value_, member.label = value, label",
            "    return member",
            "A = 1, 'a<k>'",
            "B = 2, 'b'",
        ),
    ),
    Value("set of members", "v = {*$Kind, n}", "", _class("class $Kind(enum.Enum):", "A = 1", "B = 2", "C = 3")),
    Value("flags of a library", "v = (re.I | re.M, re.S)[n % 2]"),
)

_ERROR = "class $Kind(Exception):"
_EXCEPTIONS = (
    Value("ValueError", "v = ValueError('bad', 2)", "v.row = n"),
    Value("KeyError", "v = KeyError(('a', n))"),
    Value("OSError", "v = FileNotFoundError(2, 'No such file', f'{n}.csv')"),
    Value("UnicodeDecodeError", "v = UnicodeDecodeError('utf-8', b'abcdefg', n, n + 1, 'bad')"),
    Value("ExceptionGroup", "v = ExceptionGroup('all', [ValueError(n), KeyError('a')])"),
    Value(
        "exception that formats its message",
        "v = $Kind(n)",
        "",
        _class(_ERROR, "def __init__(self, name): super().__init__(f'cannot read {name}')"),
    ),
    Value(
        "exception with other arguments",
        "v = $Kind(3, column='a')",
        "v.row = n",
        _class(_ERROR, "def __init__(self, row, *, column):", "    super().__init__(column)", "    self.row = row"),
    ),
    Value("dataclass exception", "v = $Kind(code=0)", "v.code = n", _class(f"{_DATACLASS}\n{_ERROR}", "code: int")),
)

_MODEL = "class $Kind(pydantic.BaseModel):"
_PYDANTIC = (
    Value("model", "v = $Kind(items=[0])", "v.items[0] = n", _class(_MODEL, "items: list[int]", "rate: int = <k>")),
    Value("frozen model", "v = $Kind(a=n)", "", _class("class $Kind(pydantic.BaseModel, frozen=True):", "a: int")),
    Value("model with a private attribute", "v = $Kind()", "v._secret = n", _class(_MODEL, "_secret: int = 0")),
    Value("model with extras", "v = $Kind(a=1)", "v.b = n", _class("class $Kind(pydantic.BaseModel, extra='allow'):")),
    Value(
        "nested model with a validator",
        "v = $Kind(part={'a': 1}, tags={'x', 'y', 'z'})",
        "v.part.a = n",
        _class(
            f"class $Part(pydantic.BaseModel):\n    a: int\n{_MODEL}",
            "part: $Part",
            "tags: set[str]",
            "@pydantic.field_validator('tags')",
            "@classmethod",
            "def upper(cls, tags): return {tag.upper() for tag in tags}",
        ),
    ),
)

_NUMPY = (
    *(
        Value(f"{size} {dtype}", f"v = np.zeros({size}, {dtype!r})", f"v[{size // 2} + n] = {item}", derive="v[::-1]")
        for size in (13, 150_001)
        for dtype, item in {
            **dict.fromkeys(("bool", "int8", "uint64", "float16", "float64", "complex64", ">i4", "m8[s]"), "1"),
            "M8[D]": "'2024-02-29'",
            "U2": "'ab'",
            "S2": "b'ab'",
        }.items()
    ),
    Value("objects", "v = np.array([None, 1, 'a', [0]], dtype=object)", "v[3][0] = n"),
    Value("many objects", "v = np.array([f'w{i}' for i in range(9_000)], dtype=object)", "v[7_001] = n"),
    Value("StringDType", "v = np.array(['a', 'b' * 40], dtype='T')", "v[1] = 'c' * 40 + str(n)"),
    Value("fields", "v = np.zeros(9, np.dtype([('a', 'i1'), ('b', 'f8')], align=True))", "v['b'][4] = n"),
    Value("recarray", "v = np.rec.fromrecords([(1, 'a'), (2, 'b')], names='x,y')", "v.x[1] = 2 + n"),
    Value("Fortran order", "v = np.asfortranarray(np.arange(30_000.0).reshape(300, 100))", "v[171, 53] = n", "", "v.T"),
    Value("view with strides", "v = np.arange(90_000.0).reshape(300, 300)[::2, ::-3]", "v[71, 53] = n"),
    Value("no dimensions", "v = np.array(0.5)", "v[()] = n"),
    Value("empty array", "v = np.empty((0, n), 'f4')"),
    Value("scalars", "v = [np.float32(n), np.float64(n), np.int8(n), np.str_('a'), np.datetime64(n, 'h')]"),
    Value("masked array", "v = np.ma.array(np.arange(9), mask=False, fill_value=-1)", "v[n] = np.ma.masked"),
    Value("arrays in a dict", "v = {'w': [np.zeros(20_000), np.ones(3)]}", "v['w'][0][12_347] = n"),
    Value("read-only view", "base = np.zeros(20_000); v = [base[:], base]; v[0].flags.writeable = False; base[9] = n"),
    Value("Generator", "v = np.random.default_rng(0)", "v.random(n)"),
    Value("array subclass", "v = np.zeros(9).view($Kind)", "v.unit = n", _class("class $Kind(np.ndarray):")),
    _twins("same bytes, other dtype", "np.zeros(4, 'i8')", "np.zeros(4, 'f8')"),
    _twins("same bytes, other shape", "np.zeros((2, 3))", "np.zeros((3, 2))"),
    _twins("same bytes, other order", "np.arange(4).reshape(2, 2)", "np.arange(4).reshape(2, 2).T"),
    _twins("same bytes, other unit", "np.ones(2, 'm8[s]')", "np.ones(2, 'm8[D]')"),
)

_DAYS = "['2024-03-01', '2024-03-02', None]"
_COLUMNS = {
    "int64": "[1234567890123456789, 2, 3]",
    "uint8": "[1, 2, 3], dtype='uint8'",
    "float32": "[1.5, 2.5, None], dtype='float32'",
    "float64": "[0.1, -0.0, None]",
    "complex": "[1j, 2j, 3]",
    "bool": "[True, False, True]",
    "Int64": "[1234567890123456789, 2, None], dtype='Int64'",
    "Float64": "[0.5, 2, None], dtype='Float64'",
    "boolean": "[True, False, None], dtype='boolean'",
    "default text": "['north shop', 'south shop', None]",
    "python string": "['north shop', 'south shop', None], dtype='string[python]'",
    "pyarrow string": "['north shop', 'south shop', None], dtype='string[pyarrow]'",
    "object text": "['north shop', 'south shop', None], dtype=object",
    "object integers": "[1234567890123456789, 2, None], dtype=object",
    "object mixed": "[1, 1.0, 'a'], dtype=object",
    "object dates": "[None, pd.Timestamp('2024-03-01'), pd.Timestamp('2024-03-02')], dtype=object",
    "object decimals": "[None, decimal.Decimal('1.10'), decimal.Decimal(2)], dtype=object",
    "category": "pd.Categorical(['b', 'a', None], ['c', 'b', 'a'], ordered=True)",
    "datetime": f"{_DAYS}, dtype='datetime64[ns]'",
    "datetime in seconds": f"{_DAYS}, dtype='datetime64[s]'",
    "datetime with a zone": f"{_DAYS}, dtype='datetime64[us, Europe/Berlin]'",
    "timedelta": "[1, 2, None], dtype='timedelta64[ms]'",
    "period": f"{_DAYS}, dtype='period[D]'",
    "interval": "pd.interval_range(0, 3)",
    "pyarrow int64": "[1234567890123456789, 2, None], dtype='int64[pyarrow]'",
    "pyarrow large_string": "['north', 'south', None], dtype='large_string[pyarrow]'",
    "pyarrow bool": "[True, False, None], dtype='bool[pyarrow]'",
    "pyarrow date32": "[None, 2, 1], dtype='date32[pyarrow]'",
}
"""The arguments of a Series with three items, of which the first two differ."""


def _tables(dtype: str, items: str) -> list[Value]:
    def column(rows: int) -> str:
        return f"pd.Series({items}).take([1, 2] + [0] * {rows - 2}).reset_index(drop=True)"

    def frame(rows: int) -> tuple[str, str, str]:
        make = f"v = pd.DataFrame({{'a': {column(rows)}, 'price': 1.5}})"
        return make, f"v.iloc[{rows // 2} + n, 0] = v.iloc[0, 0]", "v.dropna(subset='price').assign(tax=v.price / 2)"

    shapes = {
        "Series": (f"v = {column(13)}", "v.iloc[6 + n] = v.iloc[0]", "v.iloc[1:]"),
        "frame": frame(13),
        "large frame": frame(9_001),
    }
    return [
        Value(f"{shape} of {dtype}", make, alter, derive=derive, needs_pyarrow="pyarrow" in dtype)
        for shape, (make, alter, derive) in shapes.items()
    ]


_FRAME = "v = pd.DataFrame({'a': [1, 2, 3], 'b': ['x', 'y', 'z']})"
_PANDAS = (
    *(value for dtype, items in _COLUMNS.items() for value in _tables(dtype, items)),
    Value("lists in a column", "v = pd.DataFrame({'a': [[0], [1, 2]]})", "v['a'][0][0] = n"),
    Value("dicts in a Series", "v = pd.Series([{'k': 0}, None])", "v[0]['k'] = n"),
    Value("attrs of a frame", _FRAME, "v.attrs['unit'] = n"),
    Value("name of an index", _FRAME, "v.index.name = f'i{n}'"),
    Value("names of columns", _FRAME, "v.columns = ['a', f'b{n}']"),
    Value("added columns", _FRAME, "v[f'c{n}'] = 5", derive="v.groupby('b').sum()"),
    Value("equal labels", "v = pd.DataFrame([[1, 2.5]] * 2, [0, 0], ['a', 'a'])", "v.iloc[0, 0] = 1 + n"),
    Value("MultiIndex", f"{_FRAME}.assign(c=0).set_index(['a', 'b'])", "v.iloc[1, 0] = n", derive="v.unstack()"),
    Value("time series", "v = pd.Series(0.0, pd.date_range('2024', periods=9, freq='B', tz='UTC'))", "v.iloc[n] = 1"),
    Value("Index of objects", "v = pd.Index([pd.Timestamp(2024, 3, n), None], dtype=object, name='day')"),
    Value("sparse column", "v = pd.Series([0, 0, n], dtype=pd.SparseDtype('int64', 0))"),
    Value("empty frame", "v = pd.DataFrame({f'a{n}': pd.Series([], dtype='Int8')})"),
    Value("pandas scalars", "v = [pd.NA, pd.NaT, pd.Timestamp(n, tz='UTC'), pd.Timedelta(n), pd.Interval(0, n)]"),
    Value("frames in a dict", f"{_FRAME}; v = {{'train': v, 'test': v.copy()}}", "v['test'].loc[1, 'b'] = str(n)"),
    Value(
        "frame subclass",
        "v = $Kind({'a': [1]})",
        "v.unit = n",
        _class("class $Kind(pd.DataFrame):", "_metadata = ['unit']", "_constructor = property(type)"),
    ),
    Value("pyarrow table", "v = pa.table({'a': [0, n, None], 'b': ['x', 'y', 'z']}).slice(1)", needs_pyarrow=True),
    _twins("None and NaN", "pd.Series(['a', None], dtype=object)", "pd.Series(['a', float('nan')], dtype=object)"),
    _twins("1 and '1' in a column", "pd.Series([1, 'a'])", "pd.Series(['1', 'a'], dtype=object)"),
    _twins("int64 and Int64", "pd.Series([1])", "pd.Series([1], dtype='Int64')"),
    _twins("unused category", "pd.Series(pd.Categorical(['a']))", "pd.Series(pd.Categorical(['a'], ['a', 'b']))"),
    _twins("zones", "pd.Series([pd.Timestamp(0, tz='UTC')])", "pd.Series([pd.Timestamp(0, tz='Asia/Tokyo')])"),
    _twins("frequency", "pd.date_range('2024', periods=2)", "pd.DatetimeIndex(['2024-01-01', '2024-01-02'])"),
    _twins(
        "storage of strings",
        "pd.Series(['a'], dtype='string[python]')",
        "pd.Series(['a'], dtype='string[pyarrow]')",
        needs_pyarrow=True,
    ),
)

_POLARS = (
    *(
        Value(f"polars {dtype}", f"v = pl.DataFrame({{'a': pl.Series({items}).cast(pl.{dtype})}})")
        for dtype, items in {
            "Int64": "[1234567890123456789, n, None]",
            "Float32": "[float('nan'), n, None]",
            "String": "['a', str(n), None]",
            "Categorical": "['b', str(n), None]",
            "Enum(list('54321'))": "[str(n), None]",
            "Datetime('ms', 'UTC')": "[n, None]",
            "Decimal(9, 2)": "[n, None]",
            "List(pl.Int8)": "[[n], [], None]",
            "Struct({'k': pl.Int64})": "[{'k': n}, None]",
        }.items()
    ),
    Value("polars Series", "v = pl.Series('a', [0] * 9)", "v[n] = 1", derive="v.slice(1)"),
    Value(
        "large polars frame",
        "v = pl.DataFrame({'a': range(9_001)}).with_columns(b=pl.col('a').cast(pl.String))",
        "v[7_001, 'a'] = n",
        derive="v.filter(pl.col('a') > 0)",
    ),
    Value("polars chunks", "v = pl.concat([pl.DataFrame({'a': [i]}) for i in (0, n)], rechunk=False)"),
    Value("LazyFrame", "v = pl.LazyFrame({'a': range(9)}).filter(pl.col('a') > n)"),
    Value("polars expression", "v = pl.col('a') * n"),
)

_X = "np.arange(1200.0).reshape(400, 3) % 397"
_FIT = f"v.fit({_X}, np.arange(400.0) * n)"
_SKLEARN = (
    Value("estimator", "v = sklearn.linear_model.Ridge()", "v.set_params(alpha=n)"),
    Value("fitted estimator", "v = sklearn.linear_model.Ridge()", _FIT),
    Value("forest", "v = sklearn.ensemble.RandomForestRegressor(3, random_state=0)", _FIT),
    Value(
        "pipeline",
        "v = sklearn.pipeline.make_pipeline(sklearn.preprocessing.StandardScaler(), sklearn.linear_model.Ridge())",
        _FIT,
    ),
    Value("encoder", "v = sklearn.preprocessing.OneHotEncoder()", "v.fit(np.array([['a'], [str(n)]], dtype=object))"),
    Value(
        "own estimator",
        "v = $Kind()",
        "v.mean_ = np.full(3, n)",
        _class("class $Kind(sklearn.base.BaseEstimator):", "def __init__(self, rate=<k>): self.rate = rate"),
    ),
    Value("Bunch", "v = sklearn.utils.Bunch(data=np.zeros(3))", "v.data[1] = n"),
    Value("sparse matrix", "v = scipy.sparse.csr_matrix(np.eye(9))", "v.data[4] = 1 + n"),
)

_TORCH = (
    Value("tensor", "import torch; v = torch.zeros(4, 3)", "v[2, 1] = n", derive="v.T"),
    Value("large tensor", "import torch; v = torch.zeros(300_000, dtype=torch.bfloat16)", "v[200_001] = n"),
    Value("view of a tensor", "import torch; v = torch.zeros(50, 8)[10:20, ::2]", "v[3] = n", derive="v[1:]"),
    Value("gradient", "import torch; v = torch.ones(3, requires_grad=True)", "(v * n).sum().backward()"),
    Value(
        "model",
        "import torch; v = torch.nn.Linear(2, 1); v.weight.data.fill_(1); v.bias.data.fill_(0)",
        "v(v.weight.detach() * n).sum().backward()",
    ),
)

_UNPICKLABLE = (
    Value(
        "database connection",
        "v = sqlite3.connect(':memory:', check_same_thread=False); v.execute('create table t(x)')",
        "v.execute('insert into t values (?)', (n,)); v.commit()",
        refusal=("Connection",),
    ),
    Value("dict with a lock", "v = {'guard': threading.Lock(), 'rate': 0}", "v['rate'] = n", refusal=("lock",)),
)

FAMILIES: dict[str, tuple[int, tuple[Value, ...]]] = {
    "plain": (16, _PLAIN),
    "objects": (14, _OBJECTS),
    "enums": (7, _ENUMS),
    "exceptions": (6, _EXCEPTIONS),
    "pydantic": (5, _PYDANTIC),
    "numpy": (13, _NUMPY),
    "pandas": (26, _PANDAS),
    "polars": (6, _POLARS),
    "scikit-learn": (5, _SKLEARN),
    "unpicklable": (2, _UNPICKLABLE),
    **({"torch": (5, _TORCH)} if find_spec("torch") else {}),
}
"""The share of programs that use each family, and its kinds. PyTorch is only there in the long checks."""
