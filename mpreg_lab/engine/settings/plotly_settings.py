"""Chooses the renderers of plotly in a node process, where plotly itself would open a browser or show nothing."""

from __future__ import annotations

import copy
import os
import sys
from typing import Any

from mpreg_lab.support.patches import after_import
from mpreg_lab.values.inspection.libraries import imported

_RENDERERS = "plotly.io._renderers"
"""plotly imports this module when a figure is first shown."""
_INLINE = "plotly_mimetype"
_NO_BROWSER = "a node does not open a browser for a figure of plotly. Return the figure, and show it in your program\n"


def read() -> str | None:
    """Return the default renderers of this process. None: plotly has not chosen them yet."""
    module = imported(_RENDERERS)
    return None if module is None else module.renderers.default


class PlotlyFollower:
    """Sets the renderers in a node process, as soon as that has imported them."""

    def __init__(self) -> None:
        self._wanted: tuple[str | None, bool] = None, False
        self._module: Any = None
        self._browsers: list[str] = []
        after_import(_RENDERERS, self._begin)

    def apply(self, default: str | None, *, can_display: bool) -> None:
        """Follow a result of `read`. `can_display`: whether the program shows what steps display."""
        if (default, can_display) != self._wanted:
            self._wanted = default, can_display
            if self._module is not None:
                self._configure()

    def _begin(self, module: Any) -> None:
        self._module = module
        self._browsers = [name for name, each in module.renderers.items() if isinstance(each, module.BrowserRenderer)]
        for name, each in list(module.renderers.items()):
            if isinstance(each, module.IFrameRenderer):
                module.renderers[name] = _with_own_files(each)
        self._configure()

    def _configure(self) -> None:
        default, can_display = self._wanted
        renderers = self._module.renderers
        # These names also serve `fig.show("browser")`.
        for name in self._browsers:
            renderers[name] = renderers[_INLINE] if can_display else _refusing(self._module.ExternalRenderer)
        if default is None:
            default = os.environ.get("PLOTLY_RENDERER") or ("colab" if "COLAB_NOTEBOOK_ID" in os.environ else "browser")
        # The program can have registered a renderer that this process lacks.
        is_known = not default or all(name in renderers for name in default.split("+"))
        renderers.default = default if is_known else "browser"


def _with_own_files(renderer: Any) -> Any:
    """Return a renderer that names each file after its chart. plotly uses the number of the cell, which is 0 here."""

    class OwnFiles(type(renderer)):  # type: ignore[misc]  # plotly is optional.
        digest = ""

        def to_mimebundle(self, figure: object) -> Any:
            import hashlib  # Other nodes do not need it.

            text = sys.modules["plotly.io"].to_json(figure, validate=False) + repr(vars(self))
            named = copy.copy(self)  # Steps on other threads use this renderer too.
            named.digest = hashlib.sha256(text.encode()).hexdigest()[:16]
            return type(renderer).to_mimebundle(named, figure)

        def build_filename(self) -> str:
            return f"{self.html_directory}/figure_{self.digest}.html"

    own: Any = OwnFiles()
    own.__dict__.update(vars(renderer))
    return own


def _refusing(base: Any) -> Any:
    class NoBrowser(base):  # type: ignore[misc]  # plotly is optional.
        def render(self, figure: object) -> None:
            sys.stderr.write(_NO_BROWSER)

    return NoBrowser()
