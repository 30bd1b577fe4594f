"""Install the completion (Tab) and the descriptions (Shift-Tab) of `completion.py` in IPython.

The matcher for Tab has the highest priority, so it can tell IPython to skip the others where Python makes no sense. The
kernel looks up names without the cell around them, so its `do_inspect` is wrapped for Shift-Tab.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from IPython.core.completer import SimpleCompletion, context_matcher

if TYPE_CHECKING:
    from IPython.core.completer import CompletionContext, SimpleMatcherResult
    from IPython.core.interactiveshell import InteractiveShell

_PRIORITY = 1000.0


class _Exclusive(list[SimpleCompletion]):
    """Completions that exclude those of other matchers, even if there are none: IPython checks the length."""

    def __len__(self) -> int:
        return max(1, super().__len__())


class Hints:
    """Tab and Shift-Tab of one shell."""

    def __init__(self, shell: InteractiveShell) -> None:
        self._shell = shell
        self._inspect: Callable[..., dict[str, Any]] | None = None

    def install(self, undo: ExitStack) -> None:
        if self._shell.Completer is not None:
            # A matcher has attributes, which a method cannot have.
            matcher = context_matcher(identifier="mpreg_lab", priority=_PRIORITY)(
                lambda context: self._matches(context)
            )
            self._shell.Completer.custom_matchers.append(matcher)
            undo.callback(self._shell.Completer.custom_matchers.remove, matcher)
        kernel = getattr(self._shell, "kernel", None)
        if kernel is not None and hasattr(kernel, "do_inspect"):  # JupyterLite's kernel has none.
            self._inspect = kernel.do_inspect
            kernel.do_inspect = self._do_inspect
            undo.callback(vars(kernel).pop, "do_inspect", None)  # The original is the method of the class.

    def _matches(self, context: CompletionContext) -> SimpleMatcherResult:
        lines = context.full_text.split("\n")
        cursor = sum(len(line) + 1 for line in lines[: context.cursor_line]) + context.cursor_position
        found = None
        if _may_be_ours(context.full_text, cursor):
            from .completion import complete

            found = complete(self._shell, context.full_text, cursor)
        if found is None:
            return {"completions": [], "matched_fragment": "", "suppress": False}
        words = [SimpleCompletion(word.text, type=word.kind) for word in found.words]
        fragment = context.full_text[cursor - found.length : cursor]
        if found.with_python:
            return {"completions": words, "matched_fragment": fragment, "suppress": False, "ordered": True}
        return {"completions": _Exclusive(words), "matched_fragment": fragment, "suppress": True, "ordered": True}

    def _do_inspect(self, code: str, cursor_pos: int, detail_level: int = 0, omit_sections: Any = ()) -> dict[str, Any]:
        if _may_be_ours(code, cursor_pos):
            from .completion import describe

            if (text := describe(self._shell, code, cursor_pos)) is not None:
                return {"status": "ok", "found": True, "data": {"text/plain": text}, "metadata": {}}
        assert self._inspect is not None
        return self._inspect(code, cursor_pos, detail_level, omit_sections)


def _may_be_ours(text: str, cursor: int) -> bool:
    """Whether the cursor is on the line of a magic, or in a workflow. Tab in plain Python should import nothing."""
    line = text[:cursor].rpartition("\n")[2]
    return "%mpreg" in line or text.startswith(("%%mpreg_workflow", "%%mpreg_load", "%%mpreg ", "%%mpreg\n"))
