"""Calls the function of a step: its arguments, the call, the copy of its result, and its failure.

All engines use these functions, so that a step behaves the same everywhere. This is the step `total = sum(rows)`:

    how = Invocation(Work(run, "total"), variables=copy_context())
    total = invoke(sum, arguments_of((Ref("rows"),), {}, results.get), how, False, None)

The function gets copies, and its result is copied too if anything else can still change it. The watches of the work
run around the call: see `watches.py`. If the function raises, `reportable` removes our frames from the traceback.
"""

from __future__ import annotations

import inspect
import os
import re
import reprlib
import sys
import traceback
from collections.abc import Awaitable, Callable, Collection
from contextvars import Context, ContextVar, copy_context
from functools import partial
from typing import Any, NoReturn

import msgspec

from mpreg_lab.engine.interrupted_programs import programs
from mpreg_lab.engine.output import current_stopwatch, failure
from mpreg_lab.engine.settings.caller_context import awaited_in
from mpreg_lab.engine.settings.seeds import Seed, call_seeded, enter_async
from mpreg_lab.engine.stopwatch import Stopwatch
from mpreg_lab.errors import RemoteError
from mpreg_lab.types import StepName
from mpreg_lab.values.copies.copying import IMMUTABLE, Memo, copied, copied_arguments, copied_result, has_other_holders
from mpreg_lab.values.copies.differences import check_arguments, received
from mpreg_lab.values.packing.error_pickling import message_of
from mpreg_lab.values.payload import Payload, add_note
from mpreg_lab.values.unpickling import Packed
from mpreg_lab.workflow import chunks
from mpreg_lab.workflow.model import follow, substitute
from mpreg_lab.workflow.record import Failure
from mpreg_lab.workflow.steps.blocks import AFTER, without_waits
from mpreg_lab.workflow.steps.step_options import hint_for_argument
from mpreg_lab.workflow.steps.wrappers import WRAPPER_CODE, user_function

from .foreign_clients import remedy_for
from .interrupt import interruptible
from .loop_items import note_on_item
from .notebook_needs import NO_DEBUGGER, forget_debugger, is_end_of_debugger
from .watch import FAILED, Work
from .watches import Watches

Arguments = tuple[Any, dict[str, Any]]
"""The positional and keyword arguments, from `arguments_of` or `Payload.arguments`."""
Capture = Callable[[Any, bool], object]
"""Receives a mutable result, and whether something else refers to it. What it returns takes the place of the result,
which is copied only if that is None."""
_raised_by_function: ContextVar[int | None] = ContextVar("mpreg_raised_by_function", default=None)
"""The address of the exception. The object itself would keep the variables of its frames alive."""


class Invocation(msgspec.Struct):
    """How the function of a step is called, whether or not it is async.

    Attributes:
        variables: The context variables of the function. None, only for `invoke_async`: those of the current task.
        share: Whether the result is returned without a copy.
    """

    work: Work
    seed: Seed | None = None
    variables: Context | None = None
    share: bool = False
    capture: Capture | None = None


def arguments_of(args: tuple[Any, ...], kwargs: Any, result_of: Callable[[StepName], Any] | None) -> Arguments:
    """Return copies of the arguments of a step, with copies of results in place of references.

    Args:
        result_of: Returns the result of a step. None: there are no references.
    """
    return received(_copies, args, kwargs, result_of)


def _copies(memo: Memo, args: tuple[Any, ...], kwargs: Any, result_of: Callable[[StepName], Any] | None) -> Any:
    arguments = copied_arguments(args, kwargs, memo)
    if result_of is None:
        return arguments
    return substitute(arguments, lambda ref: copied(follow(result_of(ref.step), ref), memo))


def invoke(
    function: Callable[..., Any], arguments: Arguments, how: Invocation, is_sent: bool, interrupt_key: object
) -> Any:
    """Call a function on this thread. Return its result in a form that the function can no longer modify.

    Args:
        arguments: Do not keep them in a variable. Otherwise, a result that is an argument is copied once more.
        is_sent: Whether the function only calls its first argument, which is the function of the user.
        interrupt_key: The key with which `interrupt` ends the call. None: it cannot be interrupted.
    """
    args, kwargs = arguments
    if kwargs and AFTER in kwargs:
        kwargs = without_waits(kwargs)
    variables = how.variables
    assert variables is not None
    called = args[0] if is_sent else function
    if kwargs:
        function = chunks.adapted(function, kwargs, _packed, is_sent)
    work = how.work
    watches = Watches(work, called, args[1:] if is_sent else args, kwargs)
    function = watches.around(function)
    if how.seed is not None:
        function = partial(call_seeded, function, how.seed, True)
    stopwatch = variables.run(current_stopwatch)
    stopwatch.takes_turns = how.seed is not None
    value = FAILED
    interrupts = programs.count_interrupts() if programs.were_started else 0
    try:
        watches.before(variables)
        stopwatch.start()
        if interrupt_key is None:
            value = variables.run(function, *args, **kwargs)
        else:
            value = interruptible(interrupt_key, variables.run, function, *args, **kwargs)
        if programs.were_started:
            variables.run(programs.check, interrupts)
    except BaseException as error:
        _raised_by_function.set(id(error))
        raise
    finally:
        stopwatch.stop()
        watches.close()
        check_arguments(called, work.run, work.step)
        watches.after_each(variables, value)
        watches.after_last(variables)
    del arguments, args, kwargs, called, watches  # Otherwise, `copied_result` would copy a result that is an argument.
    if how.share or type(value) in IMMUTABLE:
        return value
    held = [value]  # After `finally`, Python 3.14 would count a further reference for passing the variable itself.
    del value
    return _kept(held.pop(), how)


def _kept(value: Any, how: Invocation) -> Any:
    """Return a result that the function can no longer modify. The caller must have no reference to it."""
    is_held = has_other_holders(value)
    return (how.capture and how.capture(value, is_held)) or copied_result(value)


async def invoke_async(
    function: Callable[..., Any],
    arguments: Arguments,
    how: Invocation,
    wait: Callable[[Awaitable[Any]], Awaitable[Any]] | None = None,
    stopwatch: Stopwatch | None = None,
) -> Any:
    """Like `invoke`, but await the result of the function if it is awaitable.

    Args:
        wait: Wraps the awaitable, for example to cancel it.
        stopwatch: None: that of the current step.
    """
    args, kwargs = arguments
    if kwargs and AFTER in kwargs:
        kwargs = without_waits(kwargs)
    variables = how.variables
    work = how.work
    watches = Watches(work, function, args, kwargs, is_async=True)
    stopwatch = stopwatch or current_stopwatch()
    if (seed := how.seed) is not None:
        if variables is not None:
            variables.run(enter_async, seed)
        elif inspect.iscoroutinefunction(user_function(function)):
            enter_async(seed)
        else:
            function = partial(call_seeded, function, seed, False)
    value = FAILED
    interrupts = programs.count_interrupts() if programs.were_started else 0
    try:
        watches.before(variables)
        adapted = watches.around(chunks.adapted(function, kwargs, _packed, is_async=True) if kwargs else function)
        stopwatch.start()
        returned = adapted(*args, **kwargs)
        if inspect.isawaitable(returned):
            if variables is not None:
                returned = awaited_in(variables, returned)
            returned = await (returned if wait is None else wait(returned))
        if programs.were_started:
            (variables or copy_context()).run(programs.check, interrupts)
        value = returned
    except BaseException as error:
        _raised_by_function.set(id(error))
        raise
    finally:
        stopwatch.stop()
        watches.close()
        check_arguments(function, work.run, work.step)
        if variables is not None:  # Only nodes have copies to compare, and they pass variables.
            watches.after_each(variables, value)
            watches.after_last(variables)
    del arguments, args, kwargs, returned, watches  # as in `invoke`
    if how.share or type(value) in IMMUTABLE:
        return value
    held = [value]  # as in `invoke`
    del value
    return _kept(held.pop(), how)


def is_of_function(error: BaseException) -> bool:
    """Return whether the function of the latest call has raised an exception. Ask once, in the same thread or task."""
    address = _raised_by_function.get()
    _raised_by_function.set(None)
    return address == id(error)


_INTERNAL_FILES = (
    __file__,
    interruptible.__code__.co_filename,
    awaited_in.__code__.co_filename,
    chunks.adapted.__code__.co_filename,
)


def reportable(error: BaseException, files: Collection[str]) -> tuple[Exception, Failure]:
    """Return the exception that the caller of a failed step receives, and its description.

    Args:
        files: The files of the engine. The traceback begins after their frames and those of this module.
    """
    frames = error.__traceback__
    while frames is not None:
        code = frames.tb_frame.f_code
        if code.co_filename not in files and code.co_filename not in _INTERNAL_FILES and code not in WRAPPER_CODE:
            break
        frames = frames.tb_next
    # `error.__setattr__` would fail for a frozen dataclass.
    BaseException.__setattr__(error, "__traceback__", frames)
    if remedy := remedy_for(error):
        add_note(error, remedy)
    if item := note_on_item(frames):
        add_note(error, item)
    # Without frames, the function itself has refused its arguments. The entry node checks only registered functions.
    if frames is None and type(error) is TypeError and (hint := _hint_for_keyword(error)):
        add_note(error, hint)
    description = failure(error)
    if is_end_of_debugger(error):  # IPython would end the cell, and show nothing.
        forget_debugger()
        return RemoteError(NO_DEBUGGER, type_name=description.type_name).with_traceback(frames), description
    return error if isinstance(error, Exception) else _replacement(error), description


def _hint_for_keyword(error: TypeError) -> str:
    found = re.search(r"unexpected keyword argument '(\w+)'", message_of(error))
    return hint_for_argument(found[1]) if found else ""


def _packed(error: Exception) -> Packed:
    return Payload(reportable(error, ())[0]).pack()


def _replacement(error: BaseException) -> RemoteError:
    """Return the replacement for a SystemExit or KeyboardInterrupt, which must not end the process of the caller."""
    name = type(error).__name__
    arguments = ", ".join(map(reprlib.repr, error.args))
    stand_in = RemoteError(f"the function raised {name}({arguments})", type_name=name)
    if isinstance(error, SystemExit):
        stand_in._exit = error
    return stand_in.with_traceback(error.__traceback__)


def end_child(error: BaseException | None) -> NoReturn:
    """End a process that the function has forked, as Python ends a program. Only its parent reports the outcome."""
    code = 0 if error is None else 1
    if isinstance(error, SystemExit) and (error.code is None or isinstance(error.code, int)):
        code = error.code or 0
    elif error is not None:
        traceback.print_exception(error)
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)
