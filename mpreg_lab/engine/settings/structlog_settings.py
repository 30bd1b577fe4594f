"""Gives a node process a copy of what the program has passed to `structlog.configure`."""

from __future__ import annotations

import io
from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Any

from mpreg_lab.step_context import is_in_step
from mpreg_lab.support.patches import after_import
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.values.packing.code_pickling import code_pickler
from mpreg_lab.values.unpickling import load_with
from mpreg_lab.workflow.steps.notices import NoticeKind

_MISSING = (
    "this node lacks your configuration of structlog, which cannot be copied. Write through "
    "structlog.stdlib.LoggerFactory, or call structlog.configure in a module that the step uses"
)


def read() -> dict[str, Any] | None:
    """Return the configuration of this process. None: it has the default one."""
    structlog = imported("structlog")
    if structlog is None or not structlog.is_configured():
        return None
    config = structlog.get_config()
    return {**config, "processors": list(config["processors"])}


def pickled(config: dict[str, Any]) -> str:
    """Return a result of `read` for JSON. Empty: it cannot be pickled, or a copy would keep the events in memory."""
    factory = config["logger_factory"]
    for part in (factory, *getattr(factory, "__dict__", {}).values(), *config["processors"]):
        if isinstance(part, io.StringIO | io.BytesIO) or type(part).__module__ == "structlog.testing":
            return ""
    file = io.BytesIO()
    try:
        code_pickler()(file).dump(config)
    except Exception:  # noqa: BLE001  # It can refer to any object.
        return ""
    return b64encode(file.getvalue()).decode()


class StructlogFollower:
    """Configures structlog in a node process, as soon as that has imported it."""

    def __init__(self) -> None:
        self._wanted: str | None = None
        self._structlog: Any = None
        self._has_copy = False
        after_import("structlog", self._configure)

    def apply(self, wanted: str | None) -> None:
        """Follow a result of `pickled`. None: the program has the default configuration."""
        if wanted != self._wanted:
            self._wanted = wanted
            if self._structlog is not None:
                self._configure(self._structlog)

    def _configure(self, structlog: Any) -> None:
        self._structlog = structlog
        if self._wanted:
            with suppress(Exception):  # Unpickling can raise anything. A step that logs then warns.
                structlog.configure(**load_with(b64decode(self._wanted), ()))
                self._has_copy = True
                return
        if self._has_copy:
            self._has_copy = False
            structlog.reset_defaults()
        # The warning waits for an event, because a module can still configure this process.
        if self._wanted is not None and not structlog.is_configured():
            structlog.get_config()["processors"].insert(0, self._warn)

    def _warn(self, _logger: object, _method: str, event: Any) -> Any:
        if self._wanted is not None and is_in_step() and not self._structlog.is_configured():
            warn_of_step(NoticeKind.INCOMPLETE_COPY, ("structlog",), _MISSING, RuntimeWarning)
        return event
