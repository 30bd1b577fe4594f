"""One entry for each library, in `LIBRARIES` at the end. An entry lists the facts that hold for its library.

A fact is a test of names. It begins with the patterns for Python's own modules and for any library, and the entries add
theirs. It takes a full name such as "numpy.linalg.svd", unless it says that it takes a package or a last name.
A method has only a last name, so such patterns apply to all libraries, whichever entry has them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from . import NameTest, name_patterns


def _fact(general: str = "") -> NameTest:
    def of_entries() -> Iterator[str]:
        for packages, entry in LIBRARIES.items():
            if fact in entry:
                yield from (rf"{package}(\..*)?" for package in packages.split())
            yield from (each[1] for each in entry if isinstance(each, tuple) and each[0] is fact)

    fact = name_patterns(general, of_entries)
    return fact


# --- which calls are slow ---

takes_long = _fact("sleep")
"""By the last name: calls that are slow with almost any input."""
may_take_long = _fact("fit_.*")
"""By the last name: computations that are slow only with a large input."""
waits_for_reply = _fact("urlopen post")
"""By the last name: requests, also those of a client whose library is unknown."""
of_network = _fact(r"(urllib\.request|subprocess)\..*")
of_cheap = _fact(
    r"""builtins\.(?!sum|sorted|map|filter|pow).* math\..* (os\.|posix|nt)path\..* datetime\..* pathlib\..*
    time\.(time|perf_counter|monotonic) itertools\..*"""
)


def is_slow_in_workflow(name: str) -> bool:
    """Whether a call in a loop of `%%mpreg_workflow` is worth a step for each item.

    The graph is built before anything is timed. A missing name leaves the loop whole, so a call that may be slow
    counts. Requests need no name here: `cells.reading.places` finds them, with the order that they must keep.
    """
    return bool(takes_long(name) or may_take_long(name))


def is_slow_in_parallel_cell(name: str, origin: str) -> bool:
    """Whether `%%mpreg_parallel` takes a call for slow before it has timed an iteration.

    It times the others, so a missing name costs little. A wrong one sends a brief loop to the nodes, or keeps a slow
    loop in order for a brief line. So a call that only may be slow does not count. Requests do, because they are work.
    """
    return bool(takes_long(name) or waits_for_reply(name) or of_network(origin))


# --- which calls only compute ---

only_computes = _fact(
    r"""_?(abc|array|ast|base64|binascii|bisect|blake2|bz2|calendar|cmath|codecs|collections|copy|csv)(\..*)?
    _?(dataclasses|datetime|decimal|difflib|enum|fnmatch|fractions|gc|genericpath|glob|gzip|hashlib|heapq|html)(\..*)?
    _?(io|itertools|json|logging|lzma|math|ntpath|numbers|operator|pathlib|pickle|posixpath|pprint|random|re)(\..*)?
    _?(statistics|string|struct|tarfile|textwrap|time|tomllib|types|typing|unicodedata|uuid|warnings|wave|xml)(\..*)?
    builtins\.(?!getattr|eval|exec|__import__).*
    (zipfile|zlib|zoneinfo)(\..*)? _?functools\.(partial|reduce|wraps|cmp_to_key) contextlib\.(closing|suppress)
    (os|posix|nt)\.(path\..*|listdir|walk|stat|fspath|getcwd|getpid|times|getenv|cpu_count|(environ|_Environ)\.get)
    sys\.(std(out|err)\..*|getsizeof) (threading|_thread)\.(get_ident|current_thread) urllib\.parse\..*
    mpreg_lab\.(step_context\.)?current_step"""
)
"""Calls that have no effects besides those which `cells.reading` finds. Any other leaves the loop of a workflow whole.
`%%mpreg_parallel` does not ask, because it observes the work and can repeat it."""
of_command_line = _fact(r"sys(\.(argv|exit)\b.*)? argparse(\..*)? os\.makedirs")
"""What a script needs besides, to take its arguments and prepare its output."""
is_familiar = _fact("builtins collections datetime decimal fractions pathlib re")
"""The packages whose methods follow `conventions`."""
opens_no_files = _fact(
    """_?(builtins|collections|datetime|decimal|fractions|re|math|cmath|time|random|statistics|itertools|string)
    _?(hashlib|json|copy|heapq|bisect|operator|functools|dataclasses)"""
)
"""The modules of Python that open no files, except with `open`. Nodes watch the files of all other calls."""
keeps_arguments = _fact(r"(math|statistics)\.\w+ collections\.Counter json\.dumps")
"""Functions that stand alone on a line only for their value. Any other may be there to change its first argument."""
takes_output_by_position = _fact()
"""Those of them whose third argument can be an array to overwrite, as in `np.round(a, 2, a)`."""
overwrites_without_copy = _fact()
"""By the last name: functions that change their argument if they get `copy=False`."""
describes_model = _fact()
"""Calls that are as repeatable as `conventions.is_repeatable`, because they only keep their parameters."""
iterates_only = _fact(r"(pathlib|glob|csv)(\..*)?")
is_left_alone = _fact("builtins pathlib")
"""The iterators of the first modules leave the objects of the second packages alone, as `KFold.split` does."""

evaluates_texts = _fact(r"(patsy|formulaic|numexpr)\..* numpy\.(.*\.)?bmat")
"""Calls whose texts are code that can name the caller's variables. A formula with `~` counts for any library."""

is_self_contained = _fact(
    """_?(abc|array|ast|base64|binascii|bisect|blake2|builtins|bz2|cmath|collections|contextlib|copy|copyreg|csv)
    _?(dataclasses|datetime|decimal|difflib|enum|fnmatch|fractions|functools|genericpath|glob|gzip|hashlib|heapq|io)
    _?(itertools|json|logging|lzma|math|numbers|operator|os|pathlib|pprint|random|re|reprlib|shutil|statistics|string)
    _?(struct|textwrap|thread|threading|time|tomllib|types|typing|unicodedata|uuid|warnings|zipfile|zlib|zoneinfo)
    (posix|nt)(path)? __future__ mpreg_lab pytz (sentence_)?transformers tokenizers"""
)
"""The packages that keep their state in their objects, or in settings that nodes follow, except for the next two.
Only a line that uses no others becomes a step above a line in the notebook."""
asks_process = _fact("__subclasses__ environ putenv chdir umask get_ipython [gs]etcontext defaultdict")
"""By the last name: what is not the same on a node, or whose changes do not come back from it."""
sets_up_process = _fact(
    r""".*(register_(dialect|error)|field_size_limit|setrecursionlimit|set_int_max_str_digits) codecs\.register
    .*random\.set_?state"""
)
"""As a cell writes them: calls that change these packages, and that nodes do not follow."""

# --- which calls write, and which read files ---

writes_file = _fact(
    "save.* (im)?write.* dump mkdir makedirs unlink rmdir touch extractall urlretrieve download.* commit"
)
writes_given_file = _fact()
"""Both by the last name. Without a path, the second return a text."""
exports_file = _fact()
exports_to_given_file = _fact()
"""Further writers, by the last name. They can be stages if their path is computed, as for a file of each item."""
may_write = _fact("(sym|hard)link_to chmod")
"""By the last name: further calls that change files, unless they are given the mode "r". Only stages ask, because they
trust `only_computes`, and a node only finds a shared file afterwards."""
hints_at_write = _fact(".*write.* save.* dump system subprocess shutil urlretrieve extractall")
"""By any name in the code that makes the items of `%%mpreg_parallel`. Names only serve to find an effect before an
iteration is waiting. Any other is observed, and gets a warning."""
extracts_items = _fact()
"""Functions called `extract` that have nothing to do with archives."""
of_file_system = _fact(r"(shutil|subprocess)\..* (os|posix|nt)\.(remove|rename|replace|system|symlink)")
moves_files = _fact(r"shutil\.move (os|posix|nt)\.(remove|renames?|replace)")
copies_files = _fact(r"shutil\.(copy.*|unpack_archive)")
opens_named_files = _fact()
"""The modules that open the files which their caller names."""
draws_before_threads = _fact()
"""The packages whose subclass of `joblib.Parallel` gets tasks with their own seeds where it prefers threads."""
is_observed = _fact("mpreg_lab")
"""The packages whose use of files is seen, besides those of Python and except for the next calls."""
reads_unseen = _fact()
"""By the last name: calls of those packages that open files in native code."""
opens_files_natively = _fact()
"""Other packages whose readers open files in native code."""

# --- which calls read the clock ---

of_clock = _fact(r"time\.(time|perf_counter|monotonic)(_ns)? timeit\.default_timer datetime\.datetime\.now")
"""Calls with which users time their code. Both magics keep what they time together."""
of_processor_clock = _fact(r"time\.process_time")
"""`%%mpreg_parallel` asks for these too, because the lines of one iteration can run in two processes."""
reads_clock = _fact("(utc)?now today (time|perf_counter|monotonic|(process|thread)_time)(_ns)? default_timer")
"""By the last name: any clock. Stages ask, because they run ahead of their loop, where each clock would differ."""
gives_new_value = _fact(r"uuid\.uuid[1467] secrets\..* (os|posix|nt)\.urandom")
makes_generator = _fact("default_rng RandomState Random SystemRandom SeedSequence")
"""By the last name: without an argument, the calls that give other random numbers each time."""
reads_date = _fact(r".*\.(now|utcnow|today) time\.(time|time_ns|strftime)")
"""Calls that are an input for the cache. Not `perf_counter` and `monotonic`, which only measure durations."""
formats_date = _fact(r"time\.(localtime|gmtime|ctime|asctime|strftime)")
"""These read the clock unless they are given a time."""
parses_dates = _fact()
"""Calls that read the date if they are given "now" or "today"."""

# --- figures, settings and random numbers ---

of_pyplot = _fact(r".*\.plotting\..*")
of_matplotlib = _fact()
of_widgets = _fact()
of_frontend = _fact(r"getpass\..* builtins\.(raw_)?input .*\.get_ipython")
of_streams = _fact(r"sys\.std(out|err)(\..*)?")
of_generator = _fact(r"random\.(.*\.)?(?!default_rng)[a-z_]+")
only_draws = _fact(r"random\..*")
"""The modules in which each function `of_generator` draws or seeds. Elsewhere, most of them only compute."""
samples = _fact()
"""By the last name: calls that draw from `SAMPLING_GENERATOR` unless they get a seed."""
resamples = _fact(r".*\.resample")
"""The same, by the full name. The method of this name groups a table by time."""
changes_rate = _fact(r"(.*\.)?(signal|librosa|torchaudio)\.(.*\.)?resample")
"""The functions of that name that only interpolate."""
SAMPLING_GENERATOR = "numpy.random"
MODULES_WITH_GENERATOR = ("random", "numpy.random", "torch")
"""`support/global_generators.py` says how each of these generators is read and seeded."""
sets_context = _fact(r".*\.(option_context|rc_context|style\.context|axes_style|catch_warnings|redirect_std...)")
sets_style = _fact(r".*\.set_matplotlib_formats")
sets_format = _fact(r".*\.(set_printoptions|init_printing)")
sets_process = _fact(
    r""".*warnings\.(filterwarnings|simplefilter|resetwarnings) logging\.(basicConfig|disable) importlib\.reload
    (os|posix|nt)\.(chdir|umask) .*\.(seterr|set_config|set_default_dtype|setrecursionlimit|load_dotenv)"""
)
leaves_results = _fact(
    r"gc\.\w+ faulthandler\.\w+ .*\.(disable_warnings|set_num_threads|setNumThreads|setUseOptimized|setLogLevel)"
)
"""Calls that match `conventions.may_set`, but only affect speed or messages."""
sets_on_argument = _fact()
"""Calls that match `conventions.may_set`, but only change their first argument."""
sets_environment = _fact(r"mlflow\.set_(experiment|tracking_uri)")
"""Setters that also put their value into the environment, which nodes get."""
returns_settings = _fact(r"_?decimal\.getcontext logging\.getLogger")


def generator_of(origin: str) -> str:
    """Return the module with a global random generator to which a full name belongs. Empty: there is none."""
    return next((module for module in MODULES_WITH_GENERATOR if origin.startswith(f"{module}.")), "")


# --- what calls return ---

is_known = _fact()
"""The packages that are libraries even if they are installed as editable ones, as the user's own can be."""
of_tables = _fact()
returns_views = _fact()
draws_on_image = _fact()
of_local = _fact(r"re\.(Pattern\.)?(match|search|fullmatch) hashlib\..*")
makes_handle = _fact(
    """Popen Process Thread Timer (Thread)?Pool (Thread|Process)PoolExecutor TemporaryDirectory
    (Named|Spooled)?TemporaryFile urlopen connect create_connection socket"""
)
"""By the last name: calls that return a process, a connection or a temporary file, which belongs to their process."""
has_local_objects = _fact("_csv _hashlib _thread socket sqlite3")
"""The packages whose objects are of no use in another process."""
needs_notebook = _fact("_csv csv sqlite3 mpreg_lab")
"""The packages whose objects are of no use on other threads either."""
forgets_fits = _fact()
"""The packages whose `fit` starts from nothing, unless a model has `warm_start`."""
has_plain_containers = _fact("builtins collections enum")
"""The packages over whose objects a loop can go twice, without an effect and without much time."""
has_plain_length = _fact("builtins collections")
"""The `__len__` of the classes of other packages can do anything."""
holds_no_paths = _fact("mpreg_lab")
"""The packages whose objects the cache does not search for the names of files."""
has_lazy_tables = _fact()
"""The packages whose tables read files when they are used. Their adapters have a function `sources`."""

# --- databases, services and programs ---

of_database = _fact(r"_?(sqlite3|dbm|gdbm)(\..*)? shelve(\..*)?")
of_database_file = _fact(r"_?(sqlite3|dbm|shelve)\..*")
opens_duckdb = _fact()
appends_table = _fact()
of_sessions = _fact()
builds_sql = _fact()
"""Libraries whose `select`, `update` and the like return a statement, and take its tables as objects."""
"""The sessions of an ORM, which write the changes of their objects when they commit."""
of_records = _fact()
"""The bases of classes whose methods use their database."""
of_service = _fact(
    r"(urllib\.request|(http|xmlrpc)\.client|smtplib|ftplib)(\..*)? _?socket\.(socket|create_connection)"
)
has_changing_client = _fact()
"""The packages whose clients change with each request."""
is_native_client = _fact()
"""The packages that connect in native code, so that their requests are not seen."""
is_loaded_by_others = _fact()
"""Native clients that the kernel or large libraries import. Only their open connections show that they are in use."""
is_client_library = name_patterns("lib(pq|mysqlclient|mariadb|i?odbc|clntsh|sybdb|db2|fbclient|hiredis|mongoc)")
"""The shared libraries through which any package can reach a database."""
loads_drivers = _fact()
"""Further packages that use the driver of a database, besides those `of_database`."""
takes_connection = _fact()
"""By the last name: calls with which other packages use a database, given a URL or a connection."""
has_entry = name_patterns("", lambda: LIBRARIES)
runs_program = _fact(
    r"""subprocess\.(run|call|check_(call|output)|Popen|get(status)?output) asyncio\..*create_subprocess_.*
    (os|posix|nt)\.(system|popen|(posix_)?spawn.*)"""
)
_SYSTEMS = {
    "sqlite": name_patterns("_?sqlite3? aiosqlite apsw"),
    "duckdb": name_patterns("_?duckdb"),
    "postgres": name_patterns("postgres(ql)? psycopg.* pg8000 asyncpg psql pg_restore"),
    "mysql": name_patterns("(py)?mysql MySQLdb mariadb"),
    "mongo": name_patterns("pymongo mongo(db|sh|import)"),
    "redis": name_patterns("(redis|valkey)(-cli)?"),
    "shelf": name_patterns("shelve _?g?dbm diskcache"),
    "model": name_patterns("openai anthropic ollama"),
    "mail": name_patterns("smtplib slack_sdk"),
}
has_keys = name_patterns("redis shelf")
"""The systems whose clients work like dicts."""
is_compared = name_patterns("sqlite duckdb")
"""The systems whose files the cache compares."""
queries_files = name_patterns("duckdb")
is_scheme_of_file = name_patterns("(sqlite|duckdb).*")


def system_of(name: str) -> str:
    """Return the kind of database or service that a full name, a URL or a program is for. Empty: it can be any."""
    start = re.split(r"[.:+]", name, maxsplit=1)[0]
    return next((system for system, matches in _SYSTEMS.items() if matches(start)), "")


_SCIENTIFIC = (
    *(only_computes, is_familiar, is_known, is_observed),
    *(has_plain_containers, holds_no_paths, is_self_contained),
)

LIBRARIES: dict[str, tuple[NameTest | tuple[NameTest, str], ...]] = {
    # Data and models
    "numpy": (
        *(*_SCIENTIFIC, has_plain_length, is_left_alone, opens_named_files),
        (may_take_long, "solve svd eig(h|vals.*)?"),
        (keeps_arguments, r"numpy\.(nan)?(arg)?(sum|mean|median|std|var|a?min|a?max|percentile|quantile|sort|where)"),
        (keeps_arguments, r"numpy\.(unique|bincount|histogram|count_nonzero|corrcoef|cov|average|shape|size|ndim)"),
        (keeps_arguments, r"numpy\.(array(_equal)?|asarray|allclose|abs(olute)?|a?round|sqrt|exp|log\w*|dot|cumsum)"),
        (keeps_arguments, r"numpy\.(concatenate|\w*stack|linalg\.[\w.]+)"),
        (takes_output_by_position, r"numpy\..*"),
        (overwrites_without_copy, "nan_to_num"),
        (writes_file, "tofile"),
        (may_write, "(open_)?memmap"),
        (extracts_items, r"numpy\..*"),
        (parses_dates, r"numpy\..*datetime64"),
        (of_generator, r"numpy\.random\.(.*\.)?(?!default_rng)[a-z_]+"),
        (only_draws, r"numpy\.random\..*"),
        (asks_process, "seterr set_printoptions"),
        (of_tables, r"numpy\..*"),
        (returns_views, r"numpy\.split"),
    ),
    "pandas": (
        *(*_SCIENTIFIC, has_plain_length, is_left_alone, iterates_only),
        (writes_file, "to_(csv|parquet|excel|json|pickle|feather|hdf|sql)"),
        (writes_given_file, "to_(html|latex|markdown|string|xml|stata|orc)"),
        (keeps_arguments, r"pandas\.([a-z_.]+\.)?(DataFrame|Series|concat|melt|q?cut|factorize)"),
        (samples, "sample"),
        (hints_at_write, "to_(csv|parquet).*"),
        (opens_named_files, r"pandas\.io(\..*)?"),
        (reads_unseen, "read_hdf to_hdf HDFStore"),
        (takes_connection, "read_sql(_query|_table)? to_sql pandasSQL_builder"),
        (parses_dates, r"pandas\..*(Timestamp|Period|to_datetime|date_range|period_range|datetime64)"),
        (sets_format, r"pandas\..*((re)?set_option|options.*)"),
        (of_tables, r"pandas\..*"),
        (asks_process, "(re)?set_option"),
        (asks_process, "read_pickle"),  # A node lacks the notebook's classes under their names.
        (sets_up_process, r".*register_\w+_(accessor|dtype)"),
    ),
    "polars": (
        *(*_SCIENTIFIC, opens_named_files, has_lazy_tables),
        (writes_file, "sink_.*"),
        (takes_connection, "read_database(_uri)? write_database"),
        (sets_format, r"polars\..*Config.*"),
        (sets_up_process, r".*register_\w+_namespace"),
    ),
    "pyarrow": (
        *(only_computes, is_observed, holds_no_paths, has_lazy_tables, is_self_contained),
        (leaves_results, r"pyarrow\..*set_(cpu|io_thread)_count"),
        (reads_unseen, "open_input_(file|stream) get_file_info"),
    ),
    "scipy": (
        *(*_SCIENTIFIC, is_left_alone),
        (may_take_long, "minimize.* curve_fit least_squares differential_evolution solve_ivp odeint (dbl|n)?quad eigs"),
        (may_take_long, "permutation_test.*"),
        (keeps_arguments, r"scipy\.(stats|spatial\.distance)\.[a-z\d_.]+"),
        (samples, "rvs"),
        (exports_file, "mmwrite hb_write"),
        (reads_unseen, "mmread mmwrite"),
        (opens_named_files, r"scipy\.io(\..*)?"),
    ),
    "sklearn": (
        *(*_SCIENTIFIC, draws_before_threads, forgets_fits),
        (takes_long, "fit(_transform|_predict)? cross_val.* (learning|validation)_curve"),
        (may_take_long, "permutation_importance silhouette_score"),
        (keeps_arguments, r"sklearn\.(metrics|model_selection|inspection|feature_selection)\.[a-z\d_.]+"),
        (keeps_arguments, r"sklearn\..*Display\.from_(predictions|estimator)"),
        (samples, "train_test_split"),
        (exports_file, "dump_svmlight_file"),
        (asks_process, "set_config"),
        (exports_to_given_file, "export_graphviz"),
        (describes_model, r"sklearn\..*\.([A-Z]\w*|make_pipeline)"),
        (iterates_only, r"sklearn\.model_selection(\..*)?"),
    ),
    "imblearn": (only_computes, is_self_contained, forgets_fits, (takes_long, "fit_resample")),
    "xgboost lightgbm": (only_computes, is_self_contained, forgets_fits, (exports_to_given_file, "dump_model")),
    "statsmodels": (
        *(only_computes, is_familiar, is_known, is_self_contained),
        (keeps_arguments, r"statsmodels\..*\.(adfuller|kpss|p?acf|durbin_watson|anova_lm|variance_inflation_factor)"),
    ),
    "torch": (
        *(is_known, has_plain_length, is_self_contained),
        (of_generator, r"torch\.(?!cuda\.|backends\.|use_deterministic).*"),
    ),
    "keras tensorflow": ((of_generator, r"(keras|tensorflow)\..*"),),
    "networkx": (
        only_computes,
        (of_generator, r"networkx\..*(layout|graph)"),
        (sets_on_argument, r"networkx\..*set_\w+_attributes"),
    ),
    "skimage imageio": (only_computes, (exports_file, "(m?im|m?vol)save (mim|m?vol)write get_writer")),
    "sympy shapely bs4": (only_computes,),
    "dateutil": (only_computes, is_self_contained),
    # Files
    "xarray": (only_computes, opens_files_natively, (writes_file, "to_(netcdf|zarr)")),
    "geopandas": (only_computes, opens_files_natively, (writes_file, "to_file"), (takes_connection, r"\w+_postgis")),
    "cv2": (only_computes, opens_files_natively, (exports_file, "VideoWriter")),
    "rdkit": (only_computes, opens_files_natively, (exports_file, r"MolTo\w*File (SD|Smiles|PDB)Writer")),
    "librosa": (only_computes, opens_files_natively),
    "h5py": (opens_files_natively, has_local_objects),
    "tables netCDF4 rasterio rioxarray osgeo fiona pyogrio pyreadstat pysam cyvcf2 lxml": (opens_files_natively,),
    r"soundfile av torchaudio SimpleITK itk vtk\w* pyvista open3d fitz pymupdf": (opens_files_natively,),
    "safetensors onnxruntime": (opens_files_natively,),
    "PIL": (
        *(only_computes, is_observed),
        (opens_named_files, r"PIL\.Image(\..*)?"),
        (draws_on_image, r"PIL\.ImageDraw\.Draw"),
    ),
    "joblib": (
        is_observed,
        (only_computes, r"joblib\.(.*\.)?load"),
        (opens_named_files, r"joblib\.numpy_pickle(\..*)?"),
    ),
    "openpyxl": (opens_named_files,),
    "yaml pydantic": (only_computes, is_observed),
    "pydantic_core msgspec attr attrs": (is_observed,),
    # Figures and the notebook
    "matplotlib": (
        *(only_computes, is_known, is_observed),
        (of_matplotlib, "matplotlib.* pylab.*"),
        (of_pyplot, r"(matplotlib\.)?(pyplot|pylab)\.(?!cm\.|get_cmap).*"),
        (of_frontend, r"(matplotlib\.)?(pyplot|pylab)\.(set_cmap|gray|jet|xkcd)"),
        (sets_style, r"(matplotlib|pylab)\.(.*\.)?(rc|rcdefaults|use|ion|ioff|rcParams.*|RcParams.*)"),
        (sets_style, r"matplotlib\..*colormaps\.register"),
    ),
    "seaborn": (
        *(only_computes, is_known),
        (of_pyplot, r"seaborn\.(?!.*(load_dataset|palette)).*"),
        (sets_style, r"seaborn\.(.*\.)?(re)?set(_.*)?"),
    ),
    "plotly bokeh": (needs_notebook, (of_widgets, r"(plotly|bokeh)\..*")),
    "ipywidgets": (needs_notebook, has_local_objects, (of_widgets, r"ipywidgets\..*")),
    "tqdm": (
        *(only_computes, is_observed, iterates_only, needs_notebook, has_local_objects, is_self_contained),
        (of_cheap, r"tqdm\..*"),
        (sets_process, r"tqdm\..*\.pandas"),
    ),
    "IPython": (
        *(is_observed, needs_notebook, is_self_contained),
        (only_computes, r"IPython\..*display.*"),
        (of_cheap, r"IPython\..*display.*"),
        (of_frontend, r"IPython\..*\.(clear_output|update_display) ipykernel.*\.(raw_)?input"),
    ),
    # Databases
    "duckdb": (
        is_observed,
        (has_local_objects, "_?duckdb"),
        (of_database, r"_?duckdb(\..*)?"),
        (of_database_file, r"_?duckdb\..*"),
        (opens_duckdb, r"_?duckdb\.(.*\.)?connect"),
        (appends_table, r"duckdb\.append"),
    ),
    "aiosqlite": (of_database, (of_database_file, r"_?aiosqlite\..*")),
    "sqlalchemy sqlmodel": (
        of_database,
        (of_sessions, r"sql(alchemy|model)\..*(Session|sessionmaker|scoped_session)"),
        (builds_sql, r"sql(alchemy|model)\..*"),
    ),
    "peewee": (of_database, (of_records, r"peewee\.Model"), (of_database, r"playhouse\..*")),
    "django": (
        loads_drivers,
        (of_records, r"django\.db\.models\.(base\.)?Model"),
    ),
    "psycopg.* adbc_.*": (of_database, (is_native_client, "psycopg2? adbc_driver_postgresql")),
    "MySQLdb mariadb pyodbc pymssql oracledb": (of_database, is_native_client),
    "pg8000 asyncpg apsw pymysql mysql snowflake clickhouse.* ibis": (of_database,),
    "pymongo redis valkey tinydb lmdb diskcache neo4j cassandra chromadb lancedb": (of_database,),
    # Services and programs
    "requests httpx": (of_service, has_changing_client, (of_network, r"(requests|httpx)\..*")),
    "urllib3 aiohttp": (of_service, has_changing_client),
    r"httpx2 paramiko boto3 botocore minio s3fs google\.cloud azure elasticsearch": (of_service,),
    "openai anthropic ollama slack_sdk": (of_service,),
    "grpc": (of_service, is_native_client, is_loaded_by_others),
    "cx_Oracle connectorx pycurl curl_cffi confluent_kafka obstore": (is_native_client,),
    "zmq": (is_native_client, is_loaded_by_others),
    "sh pexpect": ((runs_program, r"(sh|pexpect)\..*"),),
}
"""A key has the packages of an entry. A fact by itself holds for all names in them, and a pair for its patterns."""
