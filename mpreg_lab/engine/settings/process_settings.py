"""The settings of the program that its node processes follow: logging, warnings, libraries, `--set` and more.

Unlike those of `caller_context`, they belong to a whole process, and are sent only when they change.
"""

from __future__ import annotations

import builtins
import io
import json
import re
import sys
import warnings
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from typing import Any

from mpreg_lab.engine.displays import display
from mpreg_lab.engine.figures import is_in_kernel, painter
from mpreg_lab.inline_figures import Formats, current_formats
from mpreg_lab.step_context import is_in_step
from mpreg_lab.support.patches import Patch, Patches, after_import
from mpreg_lab.support.private_names import warn_of_missing
from mpreg_lab.support.warning_filters import current_filters
from mpreg_lab.system import regional
from mpreg_lab.values.copies.class_rules import adapter
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.values.packing import cleared_caches
from mpreg_lab.values.packing.code_pickling import code_pickler, received_caches
from mpreg_lab.values.unpickling import load_with
from mpreg_lab.workflow.steps.output_codec import DISPLAY_KEY

from . import log_settings, plotly_settings, polars_settings, structlog_settings, unfinished_imports
from .assignments import assignments
from .thread_pools import caller_limits
from .unfinished_imports import is_importing as is_importing

_NO_FORMAT = "node processes cannot use display.float_format of pandas"

_last: tuple[object, str] = None, ""
"""What the settings were last read from, and their text."""


def read() -> str:
    """Return the settings of this process as JSON. Takes a few microseconds if they are unchanged."""
    global _last  # it mirrors state of the process
    matplotlib = imported("matplotlib")
    parameters = {} if matplotlib is None else adapter("matplotlib").parameters()
    of_logging = log_settings.sources()
    of_structlog = structlog_settings.read()
    of_plotly = plotly_settings.read()
    of_polars = polars_settings.read()
    imports = assignments.texts, len(unfinished_imports.withheld)
    of_jax = {} if imported("jax") is None else adapter("jax").options()
    if not of_jax and imported("jax") is not None:
        warn_of_missing("jax", "_src.config", "node processes and cache keys ignore its options")
    float_format = None if imported("pandas") is None else adapter("pandas_options").float_format()
    sources = (
        list(current_filters()),
        of_logging,
        parameters,
        hasattr(builtins, "display"),
        imports,
        of_jax,
        float_format,
        of_structlog,
        of_plotly,
        of_polars,
        caller_limits.latest,
        cleared := cleared_caches.read(),
    )
    formats = current_formats()
    region = regional.mark()
    if (sources, formats, region) != _last[0]:
        settings = {
            "logging": log_settings.read(),
            "structlog": of_structlog and structlog_settings.pickled(of_structlog),
            "warnings": [_read_filter(*each) for each in sources[0]],
            "matplotlib": {} if matplotlib is None else adapter("matplotlib").changed_parameters(parameters),
            "jax": of_jax,
            "plotly": of_plotly,
            "polars": of_polars,
            "float_format": _pickled_format(float_format),
            "display": sources[3] and DISPLAY_KEY,
            "kernel": is_in_kernel(),
            "figures": formats,
            "regional": regional.read(),
            "cleared": cleared,
            "threads": caller_limits.latest,
            "assignments": assignments.texts,
            "withheld": unfinished_imports.withheld.copy(),
        }
        _last = (sources, formats, region), json.dumps(settings)
    return _last[1]


def _pickled_format(function: object) -> str | None:
    if function is None:
        return None
    file = io.BytesIO()
    try:
        code_pickler()(file).dump(function)
    except Exception as error:  # noqa: BLE001  # It can refer to any object.
        warnings.warn(f"{_NO_FORMAT}: {error}", RuntimeWarning, stacklevel=1)
        return None
    return b64encode(file.getvalue()).decode()


def _read_filter(action: str, message: Any, category: Any, module: Any, line: int) -> tuple[Any, ...]:
    patterns = [
        each and (re.escape(each) + "$" if isinstance(each, str) else each.pattern) for each in (message, module)
    ]
    kinds = category if isinstance(category, tuple) else (category,)
    return action, *patterns, list(map(_name_of, kinds)), line


def _name_of(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


# --- on a node ---


class Follower:
    """Applies the settings in a node process."""

    def __init__(self) -> None:
        self._settings: dict[str, Any] = {"matplotlib": {}, "jax": {}, "assignments": {}}
        self._parameters: Iterable[str] = ()
        self._matplotlib: Any = None
        after_import("matplotlib", self._set_parameters)
        self._jax: Any = None
        self._of_jax: dict[str, Any] = {}
        # At once, because arrays lose their precision if they are unpickled before.
        after_import("jax", self._set_jax)
        after_import("pandas", self._set_float_format)
        after_import("pandas", self._set_pandas_defaults)
        self._polars = polars_settings.PolarsFollower()
        self._structlog = structlog_settings.StructlogFollower()
        self._plotly = plotly_settings.PlotlyFollower()
        _filters_of_imports.hold(self)

    def apply(self, text: str) -> None:
        """Apply the parts of a result of `read` that have changed. Others stay as steps have left them."""
        before, self._settings = self._settings, json.loads(text)
        now = self._settings
        regional.follow(now["regional"], before.get("regional"))
        cleared_caches.follow(now["cleared"], before.get("cleared", {}), received_caches)
        if now["assignments"] != before["assignments"]:
            assignments.use(now["assignments"])
        for module, folders in now["withheld"].items():
            unfinished_imports.stand_in(module, folders)
        log_settings.apply(before.get("logging"), now["logging"])
        self._structlog.apply(now.get("structlog"))
        self._plotly.apply(now.get("plotly"), can_display=bool(now["display"]))
        if now["warnings"] != before.get("warnings"):
            _set_filters(now["warnings"])
        if now["matplotlib"] != before["matplotlib"] and self._matplotlib is not None:
            self._set_parameters(self._matplotlib)
        if self._jax is not None:
            self._set_jax(self._jax)
        if now.get("float_format") != before.get("float_format") and (pandas := imported("pandas")) is not None:
            self._set_float_format(pandas)
        if now.get("kernel") != before.get("kernel") and (pandas := imported("pandas")) is not None:
            self._set_pandas_defaults(pandas)
        self._polars.apply(now.get("polars", {}))
        painter.knows_caller = True
        painter.is_for_kernel = now.get("kernel", False)
        names, options = now.get("figures", Formats())
        painter.formats = Formats(tuple(names), tuple(map(tuple, options)))
        if now["display"]:
            painter.display_key = now["display"]
            vars(builtins).setdefault("display", display)
            _imported_display.hold(self)

    @property
    def thread_limits(self) -> dict[str, int]:
        """See `CallerLimits`."""
        return dict(self._settings.get("threads", ()))

    def _set_parameters(self, matplotlib: Any) -> None:
        self._matplotlib, wanted = matplotlib, self._settings["matplotlib"]
        adapter("matplotlib").use_parameters(matplotlib, wanted, self._parameters)
        self._parameters = wanted

    def _set_pandas_defaults(self, _pandas: object) -> None:
        adapter("pandas_options").use_defaults(of_kernel=self._settings.get("kernel", False))

    def _set_float_format(self, pandas: Any) -> None:
        pickled = self._settings.get("float_format")
        try:
            pandas.set_option("display.float_format", pickled and load_with(b64decode(pickled), ()))
        except Exception as error:  # noqa: BLE001  # Unpickling can import a module that is missing here.
            sys.stderr.write(f"{_NO_FORMAT}: {error}\n")

    def _set_jax(self, jax: Any) -> None:
        self._jax = jax
        before = self._of_jax or adapter("jax").options()
        wanted = self._settings["jax"]
        adapter("jax").use_options(jax, wanted, before)
        self._of_jax = before | wanted


def _replace_display(module: Any) -> list[Patch]:
    return [Patch(module, "display", lambda _: display)] if "display" in vars(module) else []


_WITH_DISPLAY = ("IPython.display", "IPython.core.display_functions", "IPython.core.display")
"""IPython 7 defines the function in the last one."""
_imported_display = Patches(dict.fromkeys(_WITH_DISPLAY, _replace_display))


class _Category(type):
    """Matches warnings by the names of their classes, whose libraries need not be imported.

    It only matches in steps, and not in imports: the user's process has made these before it had the filter.
    """

    names: frozenset[str]

    def __subclasscheck__(cls, kind: type) -> bool:
        return is_in_step() and not cls.names.isdisjoint(map(_name_of, kind.__mro__)) and not is_importing()


def _set_filters(filters: list[Any]) -> None:
    others = [each for each in current_filters() if not isinstance(each[2], _Category)]
    warnings.resetwarnings()
    for action, message, module, names, line in filters:
        category: Any = _Category("Category", (Warning,), {"names": frozenset(names)})
        # The warnings of a node about its process are reported with the step, which they must not end.
        module = module or (r"(?!mpreg_lab\.)" if action == "error" else "")
        warnings.filterwarnings(action, message or "", category, module, line, append=True)
    current_filters().extend(others)


class _InImports(type):
    """Matches the warnings of a category, but only in imports."""

    category: Any

    def __subclasscheck__(cls, kind: type) -> bool:
        return issubclass(kind, cls.category) and is_importing()


def _add_behind_program(add: Callable[..., None]) -> Callable[..., None]:
    """Let the filters of the program outrank those that an import adds: the program has made that import earlier."""

    def add_filter(action: str, message: Any, category: Any, *place: Any, append: bool) -> None:
        if not append and is_importing():
            filters = current_filters()
            ends = [end for end, each in enumerate(filters, 1) if isinstance(each[2], _Category)]
            if ends:
                filters.insert(ends[-1], (action, message, category, *place))
                # The import may silence its own warnings, which a filter of the step must not raise.
                category = _InImports("Category", (Warning,), {"category": category})
        add(action, message, category, *place, append=append)

    return add_filter


_filters_of_imports = Patches({"warnings": lambda module: [Patch(module, "_add_filter", _add_behind_program)]})
