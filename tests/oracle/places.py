"""Where a value stands, what a step is, and which helper it calls. `programs.py` explains the notation."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Place:
    """A way for a value to reach a step."""

    name: str
    read: str
    """The expression for the value in the step."""
    hold: str = "$data = $build(<k>)"
    """The definitions that create the value."""
    target: str = "$data"
    """The expression for the value in the notebook. Empty: a step creates the value."""
    parameters: str = "x"
    argument: str = ""
    """The argument of calls. `<value>` is the target, or the result of the last earlier step."""
    keyword: bool = False
    earlier: tuple[str, ...] = ()
    """The functions of the earlier steps. Each receives the result of the previous one."""
    wrap: str = ""
    """Definitions of `$step` from the definitions of a callable, `<source>` or `<indented>`, and its `<name>`."""
    captured: bool = False
    """Whether a new definition of the value needs a new definition of the step."""
    can_rebind: bool = True
    """Whether the step sees an assignment to the target."""


def _argument(name: str, argument: str, read: str) -> Place:
    return Place(name, read, parameters="x, value", argument=argument)


def _result(name: str, argument: str, read: str, *later: str) -> Place:
    hold = "def $load(): return $build(<k>)"
    return Place(name, read, hold, "", "x, value", argument, earlier=("$load", *later))


def _attribute(name: str, target: str, hold: str, read: str = "") -> Place:
    return Place(name, read or target, hold, target)


_CONFIG = "class $Config:\n    value = $build(<k>)"
ARGUMENTS = (
    _argument("argument", "<value>", "value"),
    _argument("argument in a container", "{'a': [(0, <value>)]}", "value['a'][0][1]"),
    Place("keyword", "value", parameters="x, *, value", argument="<value>", keyword=True),
)
RESULTS = (
    *[_result("result", "<value>", "value")] * 3,
    *[_result("result of a pipeline", "<value>", "value", "$derive", "$forward")] * 4,
    _result("result in a container", "{'a': [(0, <value>)]}", "value['a'][0][1]"),
    _result("result in an OrderedDict", "collections.OrderedDict(a=<value>)", "value.popitem(last=False)[1]"),
    _result("result in a Counter", "collections.Counter(a=<value>)", "value['a' * (1 + value['b'])]"),
    _result("result in a named tuple", "collections.namedtuple('Pair', 'a b')(<value>, 0)", "value.a"),
    _result("result in a defaultdict", "collections.defaultdict(int, a=<value>)", "value['a' * (1 + value['b'])]"),
)
INSTANCE = Place("instance of the step", "self.value", target="$tool.value", captured=True)
MODULE_ATTRIBUTE = _attribute("module attribute", "shelf$.value", "shelf$.value = $build(<k>)")
VARIABLES = (
    Place("global", "$data"),
    Place("global in a nested function", "[(lambda: $data)() for _ in 'a'][0]"),
    Place("global of a helper", "$fetch()", "$data = $build(<k>)\ndef $fetch(): return $data"),
    Place("name in a string", "eval('$data')"),
    Place("key of globals()", "globals()['$data']"),
    Place("default", "value", parameters="x, value=$data", captured=True, can_rebind=False),
    Place("keyword default", "value", parameters="x, *, value=$data", captured=True, can_rebind=False),
    Place(
        "closure",
        "held",
        wrap="def $make(held):\n<indented>\n    return <name>\n$step = $make($data)",
        captured=True,
        can_rebind=False,
    ),
    Place(
        "argument of a partial",
        "value",
        parameters="x, value",
        wrap="<source>\n$step = functools.partial(<name>, value=$data)",
        captured=True,
        can_rebind=False,
    ),
    INSTANCE,
    MODULE_ATTRIBUTE,
    _attribute("container", "$box['a'][1]", "$box = {'a': [0, $build(<k>)]}"),
    _attribute("long container", "$box[700]", "$box = [*range(700), $build(<k>), *range(300)]"),
    _attribute("class attribute", "$Config.value", _CONFIG, "vars($Config)['value']"),
    _attribute(
        "inherited attribute",
        "$Config.values[0]",
        "class $Config:\n    values = [$build(<k>)]\nclass $Child($Config): pass",
        "$Child().values[0]",
    ),
    _attribute("attribute of an object", "$box.value", "class $Box: pass\n$box = $Box()\n$box.value = $build(<k>)"),
    _attribute("attribute of a function", "$box.value", "def $box(): pass\n$box.value = $build(<k>)"),
    Place(
        "default of a field",
        "$Options().value",
        "$data = $build(<k>)\nclass $Options(typing.NamedTuple):\n    value: object = $data",
        can_rebind=False,
    ),
)


@dataclass(frozen=True)
class Callable:
    """A kind of callable. Its definitions contain `<parameters>` and an expression, `<body>`."""

    name: str
    source: str
    called: str = "$step"
    """The expression for the callable."""
    reset: str = ""
    """What a user must run after each edit, also without a cluster."""


_DEF = "def $step(<parameters>):\n    return <body>"
_TOOL = "class $Tool:\n    def __init__(self, value): self.value = value\n    def {}(self, <parameters>):\n"
_TOOL += "        return <body>\n$tool = $Tool(<held>)"
FUNCTION = Callable("function", _DEF)
ASYNC = Callable("async function", f"async {_DEF}")
LRU_CACHE = Callable("lru_cache", f"@functools.lru_cache\n{_DEF}", reset="getattr($step, 'func', $step).cache_clear()")
METHODS = (
    Callable("bound method", _TOOL.format("apply"), "$tool.apply"),
    Callable("bound method in a variable", _TOOL.format("apply") + "\n$step = $tool.apply"),
    Callable("callable object", _TOOL.format("__call__"), "$tool"),
)
CALLABLES = (
    *[FUNCTION] * 4,
    ASYNC,
    LRU_CACHE,
    *METHODS,
    Callable("lambda", "$step = lambda <parameters>: <body>"),
    Callable("partial", "def $whole(first, <parameters>):\n    return <body>\n$step = functools.partial($whole, 0)"),
    Callable(
        "decorated function",
        "def $logged(function):\n    @functools.wraps(function)\n"
        f"    def wrapper(*args, **kwargs): return function(*args, **kwargs)\n    return wrapper\n@$logged\n{_DEF}",
    ),
    Callable(
        "decorated without wraps",
        f"def $logged(function): return lambda *args, **kwargs: function(*args, **kwargs)\n@$logged\n{_DEF}",
    ),
    Callable(
        "singledispatch",
        "@functools.singledispatch\ndef $step(x): raise TypeError\n"
        "@$step.register(int)\ndef $variant(<parameters>):\n    return <body>",
    ),
    Callable("class", "class $step:\n    def __init__(self, <parameters>):\n        self.result = <body>"),
    Callable(
        "class method",
        "class $Tool:\n    @classmethod\n    def apply(cls, <parameters>):\n        return <body>",
        "$Tool.apply",
    ),
    Callable(
        "function that counts its calls",
        "$calls = {'count': 0}\ndef $step(<parameters>):\n    $calls['count'] += 1\n    return <body>",
    ),
)


@dataclass(frozen=True)
class Helper:
    """Something else that a step uses. Its result depends on its version."""

    name: str
    use: str
    """The expression in the step."""
    define: str
    change: str = ""
    """Statements that change it without a new definition."""
    module: str = ""
    """The source of the module `conf$`, which then has the version instead of `define`."""
    disturb: str = ""
    """What an earlier step does to the process of its node. Later steps must not see it."""
    files: tuple[tuple[str, str], ...] = ()
    """Further files, each with its name and its text."""
    is_external: bool = False
    """Whether it belongs to the file system, which the cache does not consider."""


_RATE = "def $rate(x): return x * <k>"
_DISPATCH = "@$rate.register(int)\ndef _(x): return x * <k>"
_CONF = "RATE = <k>\nRATES = {'vat': <k>}\n_scale = <k>\ndef scaled(x): return x * _scale\nclass Model:\n    rate = <k>"
LATE_IMPORT = Helper(
    "import in a function", "$rate()", "def $rate():\n    import conf$\n    return conf$.RATE", "", _CONF
)
NESTED_JOBLIB = Helper(
    "nested joblib", "joblib.Parallel(2, os.environ['ORACLE_BACKEND'])(joblib.delayed($rate)(i) for i in (1, 2))", _RATE
)
HELPERS = (
    Helper("constant", "$RATE", "$RATE = <k>", "$RATE = <k>"),
    Helper("function", "$rate(x)", _RATE, "$rate = lambda x: x * <k>"),
    Helper("function of a function", "$outer(x)", f"{_RATE}\ndef $outer(x): return $rate(x)", "$rate = lambda x: <k>"),
    Helper("recursive function", "$rate(2)", "def $rate(x): return $rate(x - 1) if x else <k>"),
    Helper("default", "$rate()", "def $rate(by=<k>): return by", "$rate.__defaults__ = (<k>,)"),
    Helper("generator", "list($rate())", "def $rate(): yield <k>"),
    Helper("set constant", "$rate('a1')", "def $rate(x): return x in {'a<k>', 'b', 'c', 'd'}, <k>"),
    Helper("lru_cache", "$rate(x)", f"@functools.lru_cache\n{_RATE}"),
    Helper("context manager", "$rate().__enter__()", "@contextlib.contextmanager\ndef $rate(): yield <k>"),
    Helper("np.vectorize", "$rate([1, 2])", f"@np.vectorize\n{_RATE}"),
    Helper(
        "singledispatch",
        "$rate(x)",
        f"@functools.singledispatch\ndef $rate(x): return 0\n{_DISPATCH}",
        "$rate.register(int, lambda x: x * <k>)",
    ),
    Helper("table of functions", "$rates['a'](x)", "$rates = {'a': lambda x: <k>}", "$rates['a'] = lambda x: -<k>"),
    Helper("method of a pattern", "$find('aaaa')", "$find = re.compile('a' * <k>).findall"),
    Helper("method of a dict", "$find('a')", "$rates = {'a': <k>}\n$find = $rates.get", "$rates['a'] = <k>"),
    Helper("itemgetter", "$find('abcd')", "$find = operator.itemgetter(<k>)"),
    Helper("library function", "$find([1, 2])", "$find = (min, max, sum)[<k> - 1]"),
    Helper("class attribute", "$Model.rate", "class $Model:\n    rate = <k>", "$Model.rate = <k>"),
    Helper("property", "$Model().rate", "class $Model:\n    @property\n    def rate(self): return <k>"),
    Helper(
        "cached_property",
        "$model.rate",
        "class $Model:\n    @functools.cached_property\n    def rate(self): return <k>\n$model = $Model()",
    ),
    Helper(
        "inherited method",
        "$Model().rate()",
        "class $Parent:\n    def rate(self): return <k>\n"
        "class $Model($Parent):\n    def rate(self): return super().rate()",
        "$Parent.rate = lambda self: <k>",
    ),
    Helper("NamedTuple default", "$Model().rate", "class $Model(typing.NamedTuple):\n    rate: int = <k>"),
    Helper(
        "dataclass factory",
        "$Model().rates",
        "@dataclasses.dataclass\nclass $Model:\n    rates: list = dataclasses.field(default_factory=lambda: [<k>])",
    ),
    Helper("pydantic default", "$Model().rate", "class $Model(pydantic.BaseModel):\n    rate: int = <k>"),
    Helper("Enum value", "$Model.A.value", "class $Model(enum.Enum):\n    A = <k>"),
    Helper("name in a formula", "eval('1 + $rate(2)')", _RATE),
    Helper("name in a query", "len(pd.DataFrame({'a': range(5)}).query('a > @$RATE'))", "$RATE = <k>", "$RATE = <k>"),
    Helper("method named like a mutation", "$net.add(1).tolist()", "$net = pd.Series([<k>])", "$net[0] = <k>"),
    Helper(
        "pickle in the step",
        "pickle.loads(pickle.dumps($Model())).rate()",
        "class $Model:\n    def rate(self): return <k>",
    ),
    Helper("prints a surrogate", r"print('caf\udce9.csv') or $rate(x)", _RATE),
    Helper("module variable", "conf$.RATE", "", "conf$.RATE = <k>", _CONF, disturb="conf$.RATE = 99"),
    Helper("module dict", "conf$.RATES['vat']", "", "conf$.RATES['vat'] = <k>", _CONF, "conf$.RATES['vat'] = 99"),
    Helper("module function", "conf$.scaled(x)", "", "conf$._scale = <k>", _CONF),
    Helper("module class", "conf$.Model().rate", "", "conf$.Model.rate = <k>", _CONF),
    Helper("getattr of a module", "getattr(conf$, 'rate'.upper())", "", "conf$.RATE = <k>", _CONF),
    Helper("imported function", "$rate(x)", "from conf$ import scaled as $rate", "conf$._scale = <k>", _CONF),
    Helper(
        "package that imports a module",
        "package$.inner.rate()",
        "import package$.inner",
        "conf$.RATES['vat'] = <k>",
        _CONF,
        files=(
            ("package$/__init__.py", ""),
            ("package$/inner.py", "from .other import conf$\ndef rate(): return conf$.RATES['vat']"),
            ("package$/other.py", "import conf$"),
        ),
    ),
    LATE_IMPORT,
    Helper(
        "environment variable",
        "os.environ.get('RATE$')",
        "os.environ['RATE$'] = '<k>'",
        "del os.environ['RATE$']; os.environ['RATE$'] = '<k>'",
        disturb="os.environ['RATE$'] = '99'",
    ),
    Helper(
        "working directory",
        "pathlib.Path.cwd().name",
        "os.makedirs(folder$ := os.environ['ORACLE_FOLDER'] + '/<k>', exist_ok=True); os.chdir(folder$)",
        disturb="os.chdir('..')",
        is_external=True,
    ),
    Helper(
        "decimal context",
        "str(decimal.Decimal(1) / 3)",
        "decimal.getcontext().prec = 3 + <k>",
        disturb="decimal.getcontext().prec = 2",
    ),
    Helper(
        "NumPy options",
        "str(np.ones(1) / 3)",
        "np.set_printoptions(precision=<k>)",
        disturb="np.set_printoptions(precision=5)",
    ),
    NESTED_JOBLIB,
)
