"""Observes what calls do with files and services, and tells later whether the files have changed.

`hooks.py` reports the operations of a call to an `Observer`, which returns its `Effects`. `mpreg_lab/effects.py` says
what follows from them.

`FileWatch` encloses a cached call. It starts with the paths that the values of the call name (`named.py`), and also
follows libraries that open files in native code (`native.py`, `duckdb.py`). Its observer (`ledger.py`) notes the states
of the files, `states.py` and `appends.py` compare them with the file system, and `digests.py` avoids reading a file
twice. `memoized.py` and `kept.py` add the files behind values that earlier calls have left in memory. `companions.py`
knows formats of several files, `remote.py` checks URLs, and `unseen.py` and `services.py` find what is not tracked.
`path_tests.py` reads what a call would have done if a missing path had existed.
`relative_paths.py` refuses paths that would mean other files than the program's.
"""

from .digests import keep_digests_in
from .hooks import runs_elsewhere
from .kept import KeptFiles
from .ledger import Inputs
from .relative_paths import RelativePathRefused, refuse_relative_paths
from .states import file_changes
from .watch import FileWatch

__all__ = [
    "FileWatch",
    "Inputs",
    "KeptFiles",
    "RelativePathRefused",
    "file_changes",
    "keep_digests_in",
    "refuse_relative_paths",
    "runs_elsewhere",
]
