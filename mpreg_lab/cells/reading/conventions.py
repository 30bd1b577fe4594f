"""What the functions and methods of libraries do, judged by their names. The code of the user is read instead.

A name that matches by mistake joins or orders lines. That costs parallelism, and never a result.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable


def name_patterns(patterns: str) -> Callable[[str], object]:
    """Return a test of names, given regular expressions that are separated by spaces."""
    # Compiling all of them takes longer than a brief cell, which needs none.
    compiled = functools.cache(lambda: re.compile("|".join(patterns.split())))
    # Each call in the code that is read asks dozens of these.
    return functools.lru_cache(1024)(lambda name: compiled().fullmatch(name))


_names = name_patterns

# --- by the last part of the name ---

stores_arguments = _names("append(left)? extend(left)? insert add update setdefault put push heappush insort setattr")
changes_container = _names(
    """append(left)? extend(left)? insert add update setdefault put push pop.* remove discard clear sort reverse fill
    rotate resize .*_update move_to_end __(set|del).*"""
)
changes_object = _names(
    """pop(item|left)? setdefault get_nowait (partial_)?fit(_.*)? set_(params|output) train(_on_batch)? step reset
    load_(state_dict|weights) zero_grad add_(?!prefix|suffix).* optimize solve __next__ [a-z_]*[a-z]_"""
)
"""Methods that change their object even if their result is used."""
registers_callback = _names(
    """register.* (add|set).*([hH]ook|[cC]allback|[lL]istener|[hH]andler|[oO]bserver)s? subscribe observe connect
    on(_.*)?"""
)
"""Methods whose object keeps a function, and calls it later. Nodes report what the callbacks of others change."""
fits = _names("(partial_)?fit fit_(transform|predict)")
refits = _names("fit(_transform|_predict|_resample)?")
clones_model = _names("clone cross_val(idate|_score|_predict) (learning|validation)_curve (Grid|Randomized)SearchCV")
plain_parameter = _names("(.*__)?(alpha|C|gamma|degree|l1_ratio|learning_rate|(n|max|min)_[a-z_]+)")
"""Parameters of models that hold no other model and no generator."""
changes_first_argument = _names(
    """next shuffle heap(push|pop|ify|replace).* insort.* (set|del)attr fill_diagonal copyto put(mask)? place at
    [a-z_]*[a-z]_"""
)
only_reads = _names(
    """to_.* save.* write_.* dump.* export.* plot.* hist boxplot show.* info head tail describe summary sample
    value_counts n?unique count sum mean median std var min max corr any all is.* not(na|null) keys values items get
    index predict.* score transform groupby agg query copy astype reshape tolist join split strip lower upper
    mkdir unlink touch exists debug warning error pivot.* crosstab sort_(values|index) drop.* fillna rename replace
    reset_index apply map merge nlargest nsmallest quantile duplicated most_common get_.* evaluate encode decode
    raise_for_status"""
)
"""Methods that do not change their object even if they stand alone on a line."""
returns_part = _names(
    """get pop.* setdefault next getattr vars min max choice as(any|contiguous)?array atleast_.d reshape ravel view
    squeeze transpose swapaxes moveaxis expand_dims flip.* diagonal [hv]split array_split to_numpy numpy from_numpy
    detach to cpu cuda train eval (partial_)?fit set_(params|output) .*parameters memoryview find(_?all)?
    getroot select_one cell create_sheet add_(paragraph|table|row|heading)"""
)
takes_part = _names("get setdefault values items")
makes_view = _names(
    "as(any)?array atleast_.d reshape ravel view squeeze transpose swapaxes moveaxis expand_dims flip(lr|ud)? diagonal"
    " ([hv]|array_)?split"
)
makes_table = _names(
    """DataFrame Series read_(csv|parquet|feather|table) concat merge get_dummies array (zeros|ones|empty|full)(_like)?
    arange linspace copy dropna fillna drop(_duplicates)? sort_(values|index) (re)?set_index assign query astype sample
    rename"""
)
"""Functions of NumPy and pandas, and methods of their tables and arrays."""
makes_mask = _names("(is|not)(na|null) isnan isfinite isin between duplicated contains argsort")
keeps_items = _names("list tuple set sorted copy deque dict sample")
keeps_arguments = _names(
    """(?!.*CV$)[A-Z].* make_(pipeline|union) partial dict defaultdict groupby rolling keys values items
    per_(node|thread) cache"""
)
is_iterator = _names(
    """iter zip map filter enumerate reversed StringIO BytesIO default_rng RandomState Random Generator Faker
    .*Queue"""
)
"""Each use of the result changes it."""
is_local = _names(
    """open urlopen connect cursor execute create_engine iter(rows|tuples|items|dir) [ri]glob walk scandir finditer
    reader writer Dict(Reader|Writer) Excel(Writer|File) ZipFile PdfPages .*Temporary.* .*Executor Pool Thread R?Lock
    tqdm trange .*connected_components all_(simple|shortest)_paths topological_sort find_cliques"""
)
"""The result cannot be sent to another step."""
has_local_items = _names("scandir finditer")
connects = _names("connect cursor create_engine")
plain_attribute = _names("shape size ndim dtypes? name")
indexer = _names("i?loc i?at flat")

takes_long = _names("fit(_transform|_predict|_resample)? cross_val.* (learning|validation)_curve sleep urlopen post")
is_cheap_method = _names(
    """append(left)? extend insert add update setdefault pop get keys values items copy index count format join
    [lr]?split(lines)? [lr]?strip lower upper title replace (starts|ends)with is(digit|alpha|space) zfill [lr]just
    write(rows?|lines)? flush item set_(description|postfix)(_str)? strftime"""
)
sends = _names("post patch delete request send.* upload.* download.* fetch.* create.* publish.* invoke.*")
"""Methods with which clients call a service."""

prints = _names("p?print.* display.* info summary help")
added_by_tqdm = _names("progress_(apply(map)?|map|aggregate|transform)")
"""Methods of pandas that exist only in the process that has called `tqdm.pandas`."""
formats = _names("str repr format to_(string|html|latex) array2string (get|describe)_option")
plots = _names(
    "plot(_.*)? .*_plot .*plot hist imshow scatter_matrix dendrogram draw(_.*)? from_(estimator|predictions)"
)
edits_figure = _names("set_(title|[xy](label|lim|ticks|ticklabels|scale)) legend suptitle savefig")
"""Methods which show that their object is a figure, or a part of one."""
opens_figure = _names("figure subplots subplot_mosaic (pair|joint|cat|rel|lm|dis)plot clustermap .*Grid")
closes_figure = _names("show close")
writes_file = _names(
    """to_(csv|parquet|excel|json|pickle|feather|hdf|sql|file|netcdf|zarr) save.* (im)?write.* sink_.* dump tofile
    mkdir makedirs unlink rmdir touch extractall urlretrieve download.* commit"""
)
writes_given_file = _names("to_(html|latex|markdown|string|xml|stata|orc)")
reads_file = _names("(im)?read.* scan_.* load(txt|mat|_model|_weights)? genfromtxt fromfile open.* connect .*File")
lists_files = _names("[ri]?glob listdir iterdir scandir walk exists is_?(file|dir) stat getsize")
seeds = _names("seed manual_seed(_all)? set_(random_)?seed seed_everything")
draws = _names(
    """sample rvs shuffle resample .*rand.* train_test_split make_(?!pipeline|union|column|scorer).* permutation.*
    bootstrap k_?means2? differential_evolution basinhopping dual_annealing mutual_info_(classif|regression)
    stripplot"""
)
draws_later = _names(
    """.*(Random|Forest|Tree|Boost|Bagging|KMeans|MLP|SGD|TSNE|MDS|Mixture|PCA|SVD|NMF|ICA|Shuffle|SMOTE|LinearSV).*
    .*(Spectral|Dirichlet|UMAP|DataLoader|RANSAC|TheilSen|RBM|Nystroem|Sampler).*"""
)
"""Classes whose objects use the global random generator, unless they have a seed."""

random_option = re.compile("saga?|liblinear|random").fullmatch  # A cache would keep long texts alive.
"""The values of arguments with which other classes do."""

# --- by the full name ---

of_pyplot = _names(
    r"""(matplotlib\.)?(pyplot|pylab)\.(?!cm\.|get_cmap).* seaborn\.(?!.*(load_dataset|palette)).*
    .*\.plotting\..*"""
)
of_generator = _names(
    r"""(numpy\.)?random\.(.*\.)?(?!default_rng)[a-z_]+ (keras|tensorflow)\..*
    torch\.(?!cuda\.|backends\.|use_deterministic).* networkx\..*(layout|graph)"""
)
is_familiar = _names(
    "builtins collections datetime decimal fractions numpy pandas pathlib polars re scipy sklearn statsmodels"
)
"""The packages whose methods follow the conventions above."""
computes = _names("math cmath time random statistics itertools string hashlib json")
"""Further packages that open no files by themselves."""
is_known = _names("matplotlib numpy pandas polars scipy seaborn sklearn statsmodels torch")
"""The packages that are libraries even if they are installed as editable ones, as the user's own can be."""
of_estimators = _names(r"sklearn(\..*)?")
of_network = _names(r"(requests|httpx|urllib\.request|subprocess)\..*")
of_cheap = _names(
    r"""builtins\.(?!sum|sorted|map|filter|pow).* math\..* (os\.|posix|nt)path\..* datetime\..* pathlib\..*
    time\.(time|perf_counter|monotonic) IPython\..*display.* tqdm\..* itertools\..*"""
)
of_streams = _names(r"sys\.std(out|err)(\..*)?")
of_numbers = _names("numpy")
of_tables = _names(r"(numpy|pandas)\..*")
returns_views = _names(r"numpy\.split")
draws_on_image = _names(r"PIL\.ImageDraw\.Draw")
of_local = _names(r"re\.(Pattern\.)?(match|search|fullmatch) hashlib\..*")
of_file_system = _names(r"(shutil|subprocess)\..* (os|posix|nt)\.(remove|rename|replace|system|symlink)")
of_clock = _names(r"time\.(time|perf_counter|monotonic)(_ns)? timeit\.default_timer datetime\.datetime\.now")
of_widgets = _names(r"(ipywidgets|plotly|bokeh)\..*")
of_frontend = _names(
    r"""getpass\..* (builtins|ipykernel.*)\.(raw_)?input .*\.get_ipython IPython\..*\.(clear_output|update_display)
    (matplotlib\.)?(pyplot|pylab)\.(set_cmap|gray|jet|xkcd)"""
)
sets_context = _names(r".*\.(option_context|rc_context|style\.context|axes_style|catch_warnings|redirect_std...)")
sets_style = _names(
    r"""(matplotlib|pylab)\.(.*\.)?(rc|rcdefaults|use|ion|ioff|rcParams.*|RcParams.*)
    seaborn\.(.*\.)?(re)?set(_.*)? .*\.set_matplotlib_formats matplotlib\..*colormaps\.register"""
)
sets_format = _names(r"pandas\..*((re)?set_option|options.*) .*\.set_printoptions polars\..*Config.* .*\.init_printing")
sets_process = _names(
    r""".*warnings\.(filterwarnings|simplefilter|resetwarnings) logging\.(basicConfig|disable)
    (os|posix|nt)\.(chdir|umask) tqdm\..*\.pandas
    .*\.(seterr|set_config|set_default_dtype|setrecursionlimit|load_dotenv) importlib\.reload"""
)
returns_settings = _names(r"decimal\.getcontext logging\.getLogger")

# --- databases, services and programs ---

of_database = _names(
    r"""_?(sqlite3|duckdb|dbm|gdbm)(\..*)? (sqlalchemy|sqlmodel|psycopg.*|pg8000|asyncpg|aiosqlite|apsw|shelve)(\..*)?
    (pymysql|MySQLdb|mysql|mariadb|pyodbc|pymssql|oracledb|snowflake|clickhouse.*|adbc_.*|peewee|ibis)(\..*)?
    (pymongo|redis|valkey|tinydb|lmdb|diskcache|neo4j|cassandra|chromadb|lancedb)(\..*)? playhouse\..*"""
)
of_database_file = _names(r"_?(sqlite3|duckdb|dbm|shelve|aiosqlite)\..*")
opens_duckdb = _names(r"_?duckdb\.(.*\.)?connect")
appends_table = _names(r"duckdb\.append")
queries_files = _names("duckdb")
is_scheme_of_file = _names("(sqlite|duckdb).*")
of_sessions = _names(r"sql(alchemy|model)\.(.*\.)?(.*Session|.*sessionmaker|.*scoped_session)")
"""The sessions of an ORM, which write the changes of their objects when they commit."""
of_records = _names(r"peewee\.Model django\.db\.models\.(base\.)?Model")
"""The bases of classes whose methods use their database."""
_SYSTEMS = {
    "sqlite": _names("_?sqlite3? aiosqlite apsw"),
    "duckdb": _names("_?duckdb"),
    "postgres": _names("postgres(ql)? psycopg.* pg8000 asyncpg psql pg_restore"),
    "mysql": _names("(py)?mysql MySQLdb mariadb"),
    "mongo": _names("pymongo mongo(db|sh|import)"),
    "redis": _names("(redis|valkey)(-cli)?"),
    "shelf": _names("shelve _?g?dbm diskcache"),
    "model": _names("openai anthropic ollama"),
    "mail": _names("smtplib slack_sdk"),
}
has_keys = _names("redis shelf")
"""The systems whose clients work like dicts."""
is_compared = _names("sqlite duckdb")
"""The systems whose files the cache compares."""


def system_of(name: str) -> str:
    """Return the kind of database or service that a full name, a URL or a program is for. Empty: it can be any."""
    start = re.split(r"[.:+]", name, maxsplit=1)[0]
    return next((system for system, matches in _SYSTEMS.items() if matches(start)), "")


of_service = _names(
    r"""(requests|httpx2?|urllib3|aiohttp|urllib\.request|(http|xmlrpc)\.client|smtplib|ftplib|paramiko|grpc)(\..*)?
    (boto3|botocore|minio|s3fs|google\.cloud|azure|elasticsearch|openai|anthropic|ollama|slack_sdk)(\..*)?
    _?socket\.(socket|create_connection)"""
)
runs_program = _names(
    r"""subprocess\.(run|call|check_(call|output)|Popen|get(status)?output) asyncio\..*create_subprocess_.*
    (os|posix|nt)\.(system|popen|(posix_)?spawn.*) (sh|pexpect)\..*"""
)
returns_output = _names("check_output get(status)?output popen")
is_switch = _names("-[uvqyBI]+ --(verbose|quiet|debug|force|yes|no-.*)")
"""Options of programs that take no value."""
makes_folder = _names("mkdir makedirs")
removes_files = _names("unlink rmdir rmtree removedirs")
moves_files = _names(r"shutil\.move (os|posix|nt)\.(remove|renames?|replace)")
copies_files = _names(r"shutil\.(copy.*|unpack_archive)")
uses_own_path = _names("(read|write)_(text|bytes)")
tests_path = _names("exists is_?dir")
matches_files = _names("[ri]?glob")
opens_database = _names(
    "connect open create_(async_)?engine create_pool from_url .*session(maker)? .*(Session|Client|Connection|Pool)"
    " .*(Redis|Valkey|Database|DB|Cache) driver"
)
derives_handle = _names(
    """connect (raw_)?connection cursor begin acquire getconn session client resource pipeline execution_options
    execute sql table query filter(_by)? where (get|create|get_or_create)_(database|collection) bucket blob [A-Z].*"""
)
manages_connection = _names(
    """connect (raw_)?connection cursor begin a?close dispose rollback fetch(one|many|all) mount client resource session
    register create_function raise_for_status extend format debug info warning"""
)
configures_client = _names("headers cookies params proxies")
runs_sql = _names("execute(many|script)? exec_driver_sql sql")
may_run_sql = _names("query exec scalars? fetch(row|val)? run command")
sets_connection = _names(
    """busy_timeout cache_size case_sensitive_like enable_.* foreign_keys journal_mode locking_mode memory_limit
    mmap_size query_only synchronous temp_.* threads"""
)
"""Pragmas that change no data."""
reads_sql = _names("read_(sql.*|database.*|gbq)")
writes_sql = _names("to_(sql|gbq|postgis) write_database commit (create|drop)_all (insert|update|delete)_(one|many)")
sql_reads = _names("select with from values show describe explain summarize pragma set begin install load")
sql_writes = _names("insert update delete merge replace create drop alter truncate copy call exec(ute)? refresh")
requests = _names("get head options post put patch delete request stream urlopen urlretrieve")
changes_place = _names(
    """(.*_)?(add|insert|upsert|update|delete|remove|replace|drop|create|put|post|upload|write|save|copy)(_.*)?
    [a-z]?(set|add|push|pop|del|rem|incr|decr)(ex|nx|by)? (send|publish|invoke|flush|bulk|stor).* merge index open
    clear mkdir rename touch unlink"""
)
"""Methods of connections and clients that write, even if their result is used."""
reads_place = _names(
    """(.*_)?(get|list|describe|find|search|query|select|count|exists|head|download|read|scan|fetch)(_.*)? fetch.*
    [hm]?get(all|range|bit)? hmget h(keys|vals) [hlx]len strlen [hsz]scan(_iter)? hexists [lxz](rev)?range(by.*)? lindex
    s(is)?members? [sz]card z(score|count|(rev)?rank) s(inter|union|diff) p?ttl type ping dbsize retrieve paginate
    scalars?(_one.*)? one(_or_none)? first mappings partitions where filter(_by)? (order|group)_by having limit offset
    distinct options table collection bucket blob aggregate project order sort asc desc in_ dicts tuples _asdict
    df pl arrow json isoformat strftime pipeline execution_options acquire (get|put)conn release"""
)
"""Methods of clients that only read, besides `only_reads` and `asks`. Any other method may write."""
asks = _names("chat complete converse embed.* generate parse predict")
creates_reply = _names("post create invoke.* send_.* sendmail")
"""Requests that change nothing which other such requests read, if their replies are kept."""
keeps_text = _names("str Path text SQL dedent fspath [lr]?strip resolve bindparams which quote")
is_script = _names(r".*\.(py|sh|[Rr]|jl|js|pl|rb|sql|bat|ps1|exe|jar|ipynb)")
names_other_files = _names(r".*\.(zip|tar|t?gz|bz2|xz|7z|ya?ml|toml|ini|cfg|conf)")
"""Files that make a program use further ones."""
is_database_file = _names(r".*\.(d?db3?|sqlite3?|duckdb)")
