"""Names the remedy for the errors of connections and clients that belong to another thread or event loop."""

from __future__ import annotations

from mpreg_lab.values.packing.error_pickling import message_of

from . import notebook_needs

_OF_THREAD = (
    "a connection of sqlite3 works only on the thread that has opened it. For one on each thread, open it in a helper "
    "with @mpreg_lab.per_thread"
)
_OF_LOOP = (
    "an async client or lock works only on the event loop that has used it first, and calls run on that of their node. "
    "Create it in a helper with @mpreg_lab.per_node"
)
_REMEDIES = {
    "SQLite objects created in a thread can only be used in that same thread": _OF_THREAD,
    "is bound to a different event loop": _OF_LOOP,
    "attached to a different loop": _OF_LOOP,
    "belongs to a different loop": _OF_LOOP,
    "Event loop is closed": _OF_LOOP,
    "should be used inside a task": _OF_LOOP,  # aiohttp
}
"""These errors have no classes of their own."""
_MOST_CAUSES = 8


def remedy_for(error: BaseException) -> str:
    """Return the remedy if an exception or one of its causes is such an error, or needs the notebook. Else, none."""
    errors = [error]
    for position, found in enumerate(errors):
        if position == _MOST_CAUSES:
            break
        if need := notebook_needs.need_of(found):
            return need
        if isinstance(found, RuntimeError) or type(found).__name__ == "ProgrammingError":
            message = message_of(found)
            for text, remedy in _REMEDIES.items():
                if text in message:
                    return remedy
        if isinstance(found, BaseExceptionGroup):
            errors += found.exceptions
        if (cause := found.__cause__ or found.__context__) is not None:
            errors.append(cause)
    return ""


def remedy_in(traceback: str) -> str:
    """Return the remedy that is a note in the text of a traceback. Otherwise, an empty text."""
    return next((remedy for remedy in (_OF_THREAD, _OF_LOOP, *notebook_needs.REMEDIES) if remedy in traceback), "")
