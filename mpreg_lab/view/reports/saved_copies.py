"""Marks an output for saved notebooks as the copy of a live view, which hides it: see `hideSavedCopies` in JavaScript.

The mark is part of the HTML. Metadata would have to change when the run ends, and VS Code then replaces all outputs of
the cell by an old copy of them. It is a class, because untrusted notebooks lose other attributes.
"""

from __future__ import annotations

import re
from urllib.parse import quote

_THEMES = quote(
    "[data-vscode-theme-kind] [class^=mpreg-][class$=-static] img{color-scheme:dark}"
    "[data-vscode-theme-kind$=light] [class^=mpreg-][class$=-static] img{color-scheme:light}",
    safe="[]{}=:^$",
)
"""VS Code does not tell images its theme, so charts would have that of the system. They are readable in both."""
MARK = re.compile(r'<section class="mpreg-added"><span class="mpreg-copy-of-.*?</section>')
"""Matches the mark. nbval does not compare such sections."""


def marked(html: str, view_id: str, *, is_awaiting: bool = False) -> str:
    """Return the HTML of an output, which must be one `<div>`, with the mark as its last child.

    Args:
        is_awaiting: Whether a page that no longer receives updates of this output should ask the view for them.
    """
    classes = f"mpreg-copy-of-{view_id}{' mpreg-awaiting' * is_awaiting}"
    style = f'<link rel="stylesheet" href="data:text/css,{_THEMES}">' * ("<img " in html)
    mark = f'<section class="mpreg-added"><span class="{classes}"></span>{style}</section>'
    return f"{html.removesuffix('</div>')}{mark}</div>"
