"""The options that concern a loop as a whole, and hints for the keywords that other libraries have for them."""

from __future__ import annotations

from collections.abc import Mapping
from numbers import Integral
from typing import Any, NamedTuple


class LoopSettings(NamedTuple):
    """The options of a loop that are no fields of its steps.

    Attributes:
        n_jobs: How many calls run at once at most. Negative: as in joblib, -1 is all slots, and -2 all but one.
        desc: The name in the progress line. None: that of the function.
        progress: Whether the progress line and the advice after a slow loop may appear.
        star: Whether each item is a tuple of arguments.
        threads: Whether the calls run on threads of the caller's process, instead of the nodes.
        share_values: Whether the calls receive their arguments without copies.
    """

    n_jobs: int | None = None
    desc: str | None = None
    progress: bool = True
    star: bool = False
    threads: bool = False
    share_values: bool = False


DEFAULT_SETTINGS = LoopSettings()
MOST_THREADS = 1024
"""How many sync calls with `threads=True` can run at once."""

_HINTS = {
    "processes max_workers nb_workers num_workers n_workers workers num_cpus ncores": "Write n_jobs= instead.",
    "progress_bar show_progress pbar disable verbose": "A slow loop shows its progress. progress=False hides it.",
    "total leave unit unit_scale ncols position mininterval miniters smoothing bar_format tqdm_class description": (
        "The progress line has the options desc= and progress=False."
    ),
    "initializer initargs": "To set something up once on each node, use mpreg_lab.per_node, or per_thread.",
    "maxtasksperchild max_tasks_per_child": "Nodes keep running. cluster.restart(name) restarts one.",
    "backend prefer require mp_context context use_memory_fs shm_size_mb": (
        "To run the calls on threads of this process, write threads=True. Otherwise, the cluster decides how they run."
    ),
    "chunksize chunk_size batch_size": "Items are grouped automatically. map and parallel_map also take chunksize=.",
    "starmap unpack": "To unpack each item into arguments, write star=True.",
    "return_exceptions": (
        "It is an argument of map and parallel_map. For apply, write on_error=None, and read cluster.runs[-1].errors."
    ),
    "callback error_callback": "Use submit(...).add_done_callback(...).",
    "locs": "Write resources= instead.",
    "random_state": "For reproducible random numbers, write seed= instead.",
}


def hint_for(keyword: str) -> str | None:
    """Return what stands for a keyword of Pool, joblib, tqdm, pandarallel or MPREG. None: it is not one of these."""
    return next((hint for keywords, hint in _HINTS.items() if keyword in keywords.split()), None)


def settings_in(options: Mapping[str, Any]) -> LoopSettings:
    """Return those options that concern the loop. Raises TypeError or ValueError if one is invalid."""
    settings = LoopSettings(**{name: options[name] for name in LoopSettings._fields if name in options})
    for name in ("progress", "star", "threads", "share_values"):
        if not isinstance(value := getattr(settings, name), bool):
            hint = ". For a number of threads, write threads=True, n_jobs=..." if name == "threads" else ""
            raise TypeError(f"{name} must be True or False, not {value!r:.40}{hint}")
    if not isinstance(settings.desc, str | None):
        raise TypeError(f"desc must be a string, not {settings.desc!r:.40}")
    n_jobs: object = settings.n_jobs
    if n_jobs is None:
        return settings
    if isinstance(n_jobs, bool) or not isinstance(n_jobs, Integral):
        raise TypeError(f"n_jobs must be a whole number or None, not {n_jobs!r:.40}")
    if not n_jobs:
        raise ValueError("n_jobs must not be 0. Write a positive number, -1 for all processors, or -2 for all but one")
    if settings.threads and int(n_jobs) > MOST_THREADS:
        raise ValueError(
            f"threads=True has at most {MOST_THREADS} threads, not n_jobs={n_jobs}. "
            "For more calls at once, use an async function without threads=True"
        )
    return settings._replace(n_jobs=int(n_jobs))


def jobs_among(n_jobs: int, available: int) -> int:
    """Return the number of calls at once that `n_jobs` stands for, with so many processors or slots."""
    return n_jobs if n_jobs > 0 else max(1, available + 1 + n_jobs)


def threads_for(n_jobs: int | None, processors: int) -> int:
    """Return the number of threads that `n_jobs` stands for. None: as many as ThreadPoolExecutor has."""
    return min(32, processors + 4) if n_jobs is None else jobs_among(n_jobs, processors)
