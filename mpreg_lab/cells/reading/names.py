"""What is known about libraries by their names. A name that is missing here leaves a loop whole, which costs time."""

from __future__ import annotations

from .conventions import name_patterns

only_computes = name_patterns(
    r"""_?(abc|array|ast|base64|binascii|bisect|blake2|bz2|calendar|cmath|codecs|collections|copy|csv)(\..*)?
    _?(dataclasses|datetime|decimal|difflib|enum|fnmatch|fractions|gc|genericpath|glob|gzip|hashlib|heapq|html)(\..*)?
    _?(io|itertools|json|logging|lzma|math|ntpath|numbers|operator|pathlib|pickle|posixpath|pprint|random|re)(\..*)?
    _?(statistics|string|struct|tarfile|textwrap|time|tomllib|types|typing|unicodedata|uuid|warnings|wave|xml)(\..*)?
    builtins\.(?!getattr|eval|exec|__import__).*
    (zipfile|zlib|zoneinfo)(\..*)? _?functools\.(partial|reduce|wraps|cmp_to_key) contextlib\.(closing|suppress)
    (os|posix|nt)\.(path\..*|listdir|walk|stat|fspath|getcwd|getpid|times|getenv|cpu_count|(environ|_Environ)\.get)
    sys\.(std(out|err)\..*|getsizeof) (threading|_thread)\.(get_ident|current_thread) urllib\.parse\..*
    (numpy|pandas|polars|pyarrow|scipy|sklearn|statsmodels|xgboost|lightgbm|imblearn|xarray|sympy|networkx)(\..*)?
    (PIL|skimage|cv2|imageio|librosa|shapely|geopandas|rdkit|bs4|yaml|dateutil|pydantic)(\..*)? joblib\.(.*\.)?load
    (matplotlib|seaborn|tqdm)(\..*)? IPython\..*display.* mpreg_lab\.(step_context\.)?current_step"""
)
"""By the full name: functions and classes that have no effects besides those which `cells.reading` finds."""

takes_long = name_patterns(
    """fit(_.*)? cross_val.* (learning|validation)_curve permutation_(importance|test.*) silhouette_score sleep
    minimize.* curve_fit least_squares differential_evolution solve(_ivp)? odeint (dbl|n)?quad svd eig(h|s|vals.*)?"""
)

may_write = name_patterns("(open_)?memmap (sym|hard)link_to chmod")
"""Calls of these packages that change files, unless they are given the mode "r"."""

extracts_items = name_patterns(r"numpy\..*")
"""By the full name: functions called `extract` that have nothing to do with archives."""

may_set = name_patterns("set[A-Z_].* use[A-Z_].* register.* (en|dis)able.*")
"""Functions of these packages that may change their process, if their result is not used."""

reads_clock = name_patterns("(utc)?now today (time|perf_counter|monotonic|(process|thread)_time)(_ns)? default_timer")

describes_model = name_patterns(r"sklearn\..*\.([A-Z]\w*|make_pipeline)")
"""By the full name: calls that are repeatable too, because they only keep their parameters."""

is_repeatable = name_patterns(
    """range len zip enumerate sorted reversed list tuple dict set frozenset str int float bool round abs divmod repr
    min max isinstance format items keys values get copy index count join [lr]?split(lines)? [lr]?strip lower upper
    title replace (starts|ends)with is(digit|alpha|space) zfill [lr]just remove(pre|suf)fix strftime append update
    sqrt log(2|10)? exp floor ceil product combinations.* permutations pairwise batched islice chain
    Path basename dirname splitext with_(name|suffix) [ri]?glob listdir iterdir exists is_?(file|dir)
    arange (lin|log|geom)space array_split ndindex date_range unique tolist to_(list|dict) groupby iter(rows|tuples)
    head ParameterGrid (Stratified|Group)?KFold TimeSeriesSplit"""
)
"""Calls that are brief, and give the same value each time. So both a stage and the rest of its loop can make them."""

has_plain_containers = name_patterns("builtins collections enum numpy pandas polars scipy sklearn")
"""Packages over whose objects a loop can go twice, without an effect and without much time."""

reads_all = name_patterns(
    """list tuple set frozenset dict sorted sum fsum prod min max f?mean median join extend concat
    Counter Series DataFrame"""
)
"""Functions and methods of libraries that read a generator in their first argument to its end."""
keeps_no_items = name_patterns("sum fsum prod min max f?mean")
"""Those of them that need only one item at a time."""
