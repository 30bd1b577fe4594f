"""What a function or method of any library does, judged by its last name. The code of the user is read instead.

A name that matches by mistake joins or orders lines. That costs parallelism, and never a result.
"""

from __future__ import annotations

import re

from . import name_patterns as _names

stores_arguments = _names("append(left)? extend(left)? insert add update setdefault put push heappush insort setattr")
stores_items = _names("extend.* update.*")
"""Those of them that store the items of their argument, and not the argument itself."""
hands_over = _names("put push send write")
"""Methods that pass their argument on to a queue, a connection or a file."""
changes_container = _names(
    """append(left)? extend(left)? insert add update setdefault put push pop.* remove discard clear sort reverse fill
    rotate resize .*_update move_to_end __(set|del).*"""
)
"""Methods that add, remove or overwrite the items of a container or an array."""
has_harmless_namesake = _names("sort reverse rotate resize put push pop(?!(item|left)?$).* .*_update")
"""Those of them that elsewhere return a copy or name data, as in `image.resize(size)` and `df.population`."""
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
of_distribution = _names("rvs (log)?(pdf|pmf|cdf|sf) ppf isf")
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
makes_instance = _names("[A-Z].* make_p.*")
makes_mask = _names("(is|not)(na|null) isnan isfinite isin between duplicated contains argsort")
keeps_items = _names("list tuple set sorted copy deque dict sample")
keeps_arguments = _names(
    """(?!.*CV$)[A-Z].* make_(pipeline|union) partial dict defaultdict groupby rolling keys values items
    per_(node|thread) cache"""
)
holds_arguments = _names("[A-Z].* dict list tuple deque partial")
"""Calls whose result keeps its arguments alive."""
applies_function = _names("(progress_)?apply (apply)?map transform agg(regate)? pipe")
"""Methods that call their first argument."""
applies_lazily = _names("map filter")
"""Functions that call their first argument only when their result is read."""
reads_items = _names("list tuple set dict sorted sum min max any all")
"""The functions of Python that read an iterator at once, and call their `key` meanwhile."""
combines_lazily = _names("product combinations permutations")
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

may_set = _names("set[A-Z_].* use[A-Z_].* register.* (en|dis)able.*")
"""Functions that may change their process, if their result is not used."""
is_repeatable = _names(
    """range len zip enumerate sorted reversed list tuple dict set frozenset str int float bool round abs divmod repr
    min max isinstance format items keys values get copy index count join [lr]?split(lines)? [lr]?strip lower upper
    title replace (starts|ends)with is(digit|alpha|space) zfill [lr]just remove(pre|suf)fix strftime append update
    sqrt log(2|10)? exp floor ceil product combinations.* permutations pairwise batched islice chain
    Path basename dirname splitext with_(name|suffix) [ri]?glob listdir iterdir exists is_?(file|dir)
    arange (lin|log|geom)space array_split ndindex date_range unique tolist to_(list|dict) groupby iter(rows|tuples)
    head ParameterGrid (Stratified|Group)?KFold TimeSeriesSplit"""
)
"""Calls that are brief, and give the same value each time. So both a stage and the rest of its loop can make them."""
reads_all = _names(
    """list tuple set frozenset dict sorted sum fsum prod min max f?mean median join extend concat
    Counter Series DataFrame"""
)
"""Functions and methods of libraries that read a generator in their first argument to its end."""
keeps_no_items = _names("sum fsum prod min max f?mean")
"""Functions that read a generator to its end, and need only one item at a time."""
is_cheap_method = _names(
    """append(left)? extend insert add update setdefault pop get keys values items copy index count format join
    [lr]?split(lines)? [lr]?strip lower upper title replace (starts|ends)with is(digit|alpha|space) zfill [lr]just
    write(rows?|lines)? flush item set_(description|postfix)(_str)? strftime"""
)
passes_over_data = _names(
    """type sum mean median std var any all arg(min|max) idx(min|max) quantile tail sample describe value_counts nunique
    (is|not)(na|null) isin duplicated corr n(largest|smallest) sort_(values|index) drop(na)? fillna rename astype
    (re)?set_index select_dtypes to_(numpy|frame) (as)?array (zeros|ones)(_like)? reshape ravel flatten transform
    train_test_split make_pipeline default_rng [xy](label|lim|ticks) grid tight_layout barh? scatter heatmap
    (read|to)_(csv|table|parquet|feather) get_dummies crosstab bincount groupby to_(datetime|numeric) makedirs mkdir
    (accuracy|precision|recall|f1|r2|roc_auc)_score .*mean_.*_error confusion_matrix classification_report"""
)
"""Calls that read their data about once, and so are brief beside a fit."""
only_looks = _names("head tail info len type print display")
"""Calls that take less time than a large argument would need to reach another node."""
makes_constant = _names("Path range arange (lin|log)space array dict list tuple (frozen)?set date timedelta")
"""Calls that give an equal value for equal constants."""
passes_items = _names("items values zip enumerate reversed list tqdm Pipeline make_pipeline (partial_)?fit")
"""Calls whose result has the objects that they receive, and no copies."""
sends = _names("post patch delete request send.* upload.* download.* fetch.* create.* publish.* invoke.*")
"""Methods with which clients call a service."""
checks = _names(
    """assert.* check(?!_call|_output)(_.*)? (model_)?(validate|verify)(_.*)? raise_.* raises fail
    exit quit .*ExitAutocall"""
)
"""Calls that are there to raise an exception or to exit. The last is what IPython has for `exit` and `quit`."""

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
reads_file = _names(
    """(im|mim|mm|hb_)?read.* scan_.* load(txt|mat|_model|_weights|_npz|_svmlight_files?)? genfromtxt fromfile open.*
    connect .*File"""
)
names_file = _names("f fout buf uri fname file(name)? out_file target (file)?path(_or_buf(fer)?)?")
"""The keywords by which readers and writers take their file."""
opens_file = _names(r"open(_file|_group)? \w*(File|Dataset|Store|Writer)")
writes_output = _names("write(lines|row.*)? savefig commit")
"""Writers whose files are open already, or hardly an input."""
takes_mode = _names(".*(open|_file|_map) FileIO")
"""Further calls that may take the mode of a file by position."""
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

# --- databases, services and programs ---

only_reports = _names(
    r"""(echo|date|hostname|uname|whoami|pwd|nproc|which|ls|df|du|free|lscpu|nvidia-smi)(\s.*)? .*\s(-V|-{0,2}version)
    git\s(rev-parse|describe|log|status|diff|show)(\s.*)? (.*\s)?(pip|conda)\s(freeze|list|show)(\s.*)?"""
)
"""Commands that change no file."""
is_switch = _names("-[uvqyBI]+ --(verbose|quiet|debug|force|yes|no-.*)")
"""Options of programs that take no value."""
makes_folder = _names("mkdir makedirs")
removes_files = _names("unlink rmdir rmtree removedirs")
uses_own_path = _names("(read|write)_(text|bytes)")
tests_path = _names("exists is_?dir")
tests_file = _names("exists is_?file")
uses_open_file = _names("read(lines?)? write(lines|rows?|header)?")
builds_path = _names("str Path fspath join(path)? format with_suffix removesuffix resolve abspath")
makes_temporary_folder = _names("mkdtemp TemporaryDirectory")
has_distinct_items = _names("[at]?range (lin|log)space set keys unique [ri]?glob iterdir listdir")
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
is_script = _names(r".*\.(py|sh|[Rr]|jl|js|pl|rb|sql|bat|ps1|exe|jar|ipynb|awk|bash|gp|lua|m|mjs|mk|php|tcl|[Rq]md)")
names_other_files = _names(r".*\.(zip|tar|t?gz|bz2|xz|7z|ya?ml|toml|ini|cfg|conf|tex)")
"""Files that make a program use further ones."""
is_log_file = _names(r"(.*[\W_])?((run)?log(s|file|book)?|runs|progress|audit|timings?)[\d_-]*(\.\w+)?")
is_database_file = _names(r".*\.(d?db3?|sqlite3?|duckdb)")
