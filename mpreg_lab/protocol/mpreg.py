"""The protocol of MPREG: its commands, in which strings can refer to other steps, and its messages in JSON.

In the rest of the package, a string is always a string, and references are written `Ref("rows")`.

Between servers, a node differs from MPREG of 2025 on purpose. It answers an invalid message or a failed `internal-rpc`
with an error, where MPREG closes the connection. It does not register a HELLO from another cluster or without a URL,
although it answers the latter with "ADDED". It stops calling a server whose connection has closed.
"""

from __future__ import annotations

import ast
import builtins
import contextlib
import dataclasses
from collections.abc import Callable, Iterable, Mapping
from datetime import date, time
from enum import Enum
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any
from uuid import UUID

import msgspec

from mpreg_lab.errors import (
    InvalidStepError,
    MpregError,
    ProtocolError,
    RemoteError,
    UnknownFunctionError,
    UnserialisableResultError,
    WorkflowError,
)
from mpreg_lab.types import ClusterId, Frame, FunctionName, Resource, RunId, StepName
from mpreg_lab.values.payload import Payload, message_of
from mpreg_lab.workflow.model import Ref, Step, Workflow, with_references
from mpreg_lab.workflow.plan import levels, validate
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.steps.limits import limited
from mpreg_lab.workflow.steps.text import whole

from .codec import items_to_json, no_json_type, to_json
from .messages import Message, Refused, RunDone, RunUpdate, Submit

# --- commands -------------------------------------------------------------------------------------------------------


class RPCCommand(msgspec.Struct, frozen=True):
    """A step of a request, with the field names of MPREG.

    If a string in `args` or `kwargs` equals the name of another command, it stands for the result of that command. This
    applies at any depth of lists, tuples, sets and dict values. `"name.field"` stands for a field or item of the
    result, or for itself if there is no such field.

    Attributes:
        name: The name of the result.
        fun: The name of the function.
        locs: The resources that the node must hold.
    """

    name: str
    fun: str
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] = {}
    locs: frozenset[str] = frozenset()

    if TYPE_CHECKING:
        # Accept any iterable, because steps convert them to tuples and sets.
        def __init__(
            self,
            name: str,
            fun: str,
            args: Iterable[Any] = (),
            kwargs: Mapping[str, Any] = {},
            locs: Iterable[str] = (),
        ) -> None: ...


def workflow_of(commands: Iterable[RPCCommand]) -> Workflow:
    """Convert commands to a workflow that returns the same results as MPREG.

    MPREG only returns the last level, and only positional arguments determine its levels. That level can therefore
    contain steps that other steps use as keyword arguments. The workflow also returns all other leaves.

    Raises:
        WorkflowError: If the workflow is invalid.
    """
    commands = limited(commands, "commands in a request")
    for command in commands:
        if not isinstance(command, RPCCommand):
            raise InvalidStepError(f"a request must be a list of RPCCommand objects, but contains {command!r:.60}")
    names = _Names(command.name for command in commands)
    try:
        steps = [_step(command, names) for command in commands]
    except RecursionError as exc:
        raise InvalidStepError("an argument of a command is nested too deeply or contains itself. Flatten it") from exc
    plan = validate(Workflow(steps))
    last = levels(Workflow([msgspec.structs.replace(step, kwargs={}) for step in steps]))[-1]
    returns = (name for name, key in plan.keys.items() if not plan.dependents[key] or name in last)
    return Workflow(steps, tuple(returns))


class _Names:
    """Resolves strings to references to the steps of a request."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = frozenset(names)
        self._lengths = sorted({len(name) for name in self._names}, reverse=True)

    def refer(self, text: str, own: str) -> Ref | str:
        """Return the reference for a string that names a step, except for the name of the step `own` itself."""
        if text in self._names:
            return Ref(text) if text != own else text
        if "." in text:
            for length in self._lengths:  # Prefer the longest name, because names may contain dots.
                if text[length : length + 1] == "." and text[:length] in self._names:
                    return _with_path(text, length) if text[:length] != own else text
        return text


def _with_path(text: str, length: int) -> Ref | str:
    path = tuple(text[length + 1 :].split("."))
    # If there is no such part, the string could be a file name or a sentence, so keep it unchanged.
    return Ref(text[:length], path, otherwise=text) if all(path) else text


def _step(command: RPCCommand, names: _Names) -> Step:
    # A step cannot refer to itself. MPREG's client names a single step after its function: call("echo", "echo").
    step = Step(command.name, command.fun, command.args, command.kwargs, command.locs)
    return with_references(step, partial(names.refer, own=step.name), str)


# --- values as JSON -------------------------------------------------------------------------------------------------


def plain(value: Any) -> Any:
    """Convert a value to JSON types.

    Tuples become lists, NaN and infinities null, dates and UUIDs strings, and dataclasses objects.

    Raises:
        UnserialisableResultError: If the value has no JSON form. Nothing is omitted.
    """
    try:
        return to_json(value, _to_json)
    except UnserialisableResultError:
        raise
    except RecursionError as exc:
        raise UnserialisableResultError("it is nested too deeply to be converted to JSON") from exc
    except Exception as exc:
        # Inspecting a value can run the code of its class.
        raise UnserialisableResultError(f"a value cannot be converted to JSON: {type(exc).__name__}: {exc}") from exc


def _to_json(value: Any) -> Any:
    if isinstance(value, dict):
        return items_to_json(value, _to_json)
    if isinstance(value, float):
        return None
    if isinstance(value, Enum):
        return to_json(value.value, _to_json)
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, UUID):
        return str(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: to_json(getattr(value, field.name), _to_json) for field in dataclasses.fields(value)}
    raise no_json_type(value)


# --- messages -------------------------------------------------------------------------------------------------------


class Rpc(msgspec.Struct, frozen=True, tag_field="role", tag="rpc"):
    """A request of a client. MPREG has used the last two fields since February 2026."""

    cmds: list[RPCCommand]
    u: str
    return_intermediate_results: bool | None = None
    include_execution_summary: bool | None = None


class FromNode(msgspec.Struct, frozen=True):
    """A message between nodes. The sender of a request chooses `u`, and the reply repeats it."""


class Hello(msgspec.Struct, frozen=True, tag_field="what", tag="HELLO"):
    """Offers functions that require all or some of these resources. Answered by "ADDED" or OTHER_CLUSTER."""

    funs: tuple[FunctionName, ...]
    locs: tuple[Resource, ...]
    cluster_id: ClusterId
    advertised_urls: tuple[str, ...] = ()
    """The addresses of the sender. Empty if it accepts no connections."""


class Goodbye(msgspec.Struct, frozen=True, tag_field="what", tag="GOODBYE"):
    """Withdraws all functions, because the sender is leaving. Answered by "GONE"."""


class Status(msgspec.Struct, frozen=True, tag_field="what", tag="STATUS"):
    """Asks whether the node is alive. Answered by "STATUS"."""


class AboutNode(FromNode, frozen=True, tag_field="role", tag="server"):
    """A message about the node that sends it."""

    server: Hello | Goodbye | Status
    u: str


class InternalRpc(FromNode, frozen=True, kw_only=True, tag_field="role", tag="internal-rpc"):
    """Calls one function on another node. Answered by InternalAnswer."""

    command: FunctionName
    args: list[Any]
    kwargs: dict[str, Any] = {}
    results: dict[str, Any] = {}
    """Always empty here, because an MPREG node would use them to replace strings in the arguments."""
    u: str


class InternalAnswer(FromNode, frozen=True, tag_field="role", tag="internal-answer"):
    """The result of a function, or an error in the form of `failed`."""

    answer: Any
    u: str


class PeerInfo(msgspec.Struct, frozen=True):
    """A node that is currently alive."""

    url: str
    funs: tuple[FunctionName, ...]
    locs: tuple[Resource, ...]
    last_seen: float
    cluster_id: ClusterId
    advertised_urls: tuple[str, ...] = ()


class Gossip(FromNode, frozen=True, tag_field="role", tag="gossip"):
    """Lists the nodes that are currently alive. No reply."""

    peers: tuple[PeerInfo, ...]
    u: str
    cluster_id: ClusterId


class ClusterQuery(FromNode, frozen=True):
    """A client calls one of CLUSTER_FUNCTIONS. Answered by Response."""

    command: RPCCommand
    u: str


CLUSTER_FUNCTIONS = frozenset(("list_peers", "cluster_map", "rpc_list", "rpc_describe"))
"""Functions that describe the cluster, as on MPREG servers since February 2026: see `mpreg_2026.cluster_answer`."""


class Error(msgspec.Struct, frozen=True):
    """An error in a response."""

    code: int
    message: str
    details: Any = None


class Response(FromNode, frozen=True):
    """The reply to a request or to a message about a node. It has no role."""

    r: Any
    error: Error | None
    u: str | int


UNKNOWN_MESSAGE = Error(1000, "Unknown server message type")
UNKNOWN_FUNCTION = Error(1001, "Command not found")
INTERNAL = Error(1002, "Internal server error")
FAILED = Error(1003, "RPC execution failed")
INVALID = Error(1004, "Invalid RPC request")
OTHER_CLUSTER = Error(1005, "Cluster ID mismatch")


def failed(function: FunctionName, error: BaseException) -> dict[str, str]:
    """Return the answer for a function that has failed. MPREG nodes of February 2026 use the same form."""
    if isinstance(error, UnknownFunctionError):
        said = f"{UNKNOWN_FUNCTION.message}: {function}"
    else:
        said = whole(message_of(error))
    return {"error": said, "command": function, "error_type": _type_name(error)}


def error_in(answer: Any) -> Exception | None:
    """Return the error in an answer, or None if the function has returned."""
    if not isinstance(answer, dict) or answer.keys() != {"error", "command", "error_type"}:
        return None
    texts = all(isinstance(value, str) for value in answer.values())
    return raised(answer["error_type"], answer["error"]) if texts else None


def raised(type_name: str, message: str) -> Exception:
    """Return the exception of a function on an MPREG server: a built-in one if possible, otherwise a RemoteError."""
    kind = getattr(builtins, type_name, None)
    if isinstance(kind, type) and issubclass(kind, Exception) and kind is not StopIteration:
        # The text of a KeyError is the repr of its key. Some exceptions require other arguments.
        with contextlib.suppress(TypeError, ValueError, SyntaxError):
            return kind(ast.literal_eval(message) if kind is KeyError else message)
    return RemoteError(message, type_name=type_name)


# --- connections ----------------------------------------------------------------------------------------------------


class MpregConnection:
    """Converts the frames of one connection. Requests of clients become Submit, other messages stay as they are.

    Replies use the same kind of frame as the last received one.

    Args:
        prefix: A prefix for the ids of runs, because different clients can choose the same `u`.
        now_s: Returns the seconds since 1970.
    """

    def __init__(self, prefix: str, now_s: Callable[[], float]) -> None:
        self._prefix = prefix
        self._now_s = now_s
        self._text = False  # MPREG nodes use binary frames.
        self._numbers = count(1)
        self._requests: dict[str, _Request] = {}

    def read(self, frame: Frame) -> Submit | FromNode:
        """Convert a frame to a message. Nothing in the frame is ever unpickled. Raises ProtocolError if the frame is
        invalid. Use `refusal` to reply.
        """
        self._text = isinstance(frame, str)
        try:
            message = (_decoder if is_mpreg(frame) else _response_decoder).decode(frame)
            if not isinstance(message, Rpc):
                return message
            if len(message.cmds) == 1 and message.cmds[0].fun in CLUSTER_FUNCTIONS:
                return ClusterQuery(message.cmds[0], message.u)
            return self._submit(message)
        except msgspec.ValidationError as exc:
            unknown = str(exc).endswith("`$.server.what`")
            raise _RefusedError(UNKNOWN_MESSAGE if unknown else INVALID, f"invalid MPREG message: {exc}") from exc
        except (msgspec.DecodeError, ValueError) as exc:
            raise _RefusedError(INVALID, f"invalid frame: {exc}") from exc
        except RecursionError as exc:
            raise _RefusedError(INVALID, "the frame is nested too deeply") from exc

    def write(self, message: Message | FromNode) -> Frame | None:
        """Convert a message to a frame. None if MPREG has no such message and the peer does not expect it. Raises
        UnserialisableResultError if a value cannot be encoded. The message was not sent.
        """
        match message:
            case RunUpdate():
                request = self._requests.get(message.u)
                if request is not None and request.record is not None:
                    request.record.apply(message.changes)
                return None
            case RunDone():
                return self._response(message)
            case Refused():
                request = self._requests.pop(message.u, None)
                u = request.u if request is not None else message.u or _NO_U
                return self._error(u, INTERNAL, told(message.error.value()))
        return self._frame(message)

    def refusal(self, frame: Frame, error: ProtocolError) -> Frame:
        """Return the reply to a frame that `read` has rejected."""
        kind = error.kind if isinstance(error, _RefusedError) else INVALID
        return self._error(_u_of(frame), kind, str(error))

    def _submit(self, rpc: Rpc) -> Submit:
        run = RunId(f"{self._prefix}-{next(self._numbers)}")
        try:
            request = self._requests[run] = _Request(rpc)
        except WorkflowError as exc:
            raise _RefusedError(FAILED, str(exc)) from exc
        return request.submit(run)

    def _response(self, done: RunDone) -> Frame | None:
        request = self._requests.get(done.u)
        if request is None:
            return None
        errors = _errors(done)
        if not errors:
            frame = self._frame(request.answer(done, self._now_s()))
        elif (function := request.unknown_function(errors)) is not None:
            frame = self._error(request.u, UNKNOWN_FUNCTION, f"{UNKNOWN_FUNCTION.message}: {function}")
        else:
            frame = self._error(request.u, FAILED, "\n".join(told(error, step) for step, error in errors))
        # Remove the request only now, because an error for the same run follows if a result cannot be encoded.
        del self._requests[done.u]
        return frame

    def _error(self, u: str | int, kind: Error, details: str) -> Frame:
        return self._frame(Response(None, msgspec.structs.replace(kind, details=details), u))

    def _frame(self, message: Any) -> Frame:
        try:
            frame = msgspec.json.encode(message)
        except (UnicodeEncodeError, RecursionError) as exc:
            raise UnserialisableResultError(f"a value cannot be converted to JSON: {exc}") from exc
        return frame.decode() if self._text else frame


def is_mpreg(frame: Frame) -> bool:
    """Return whether a frame is a message of MPREG other than a response: a JSON object with a `role`."""
    try:
        return msgspec.json.decode(frame, type=_Head).role is not msgspec.UNSET
    except msgspec.DecodeError, ValueError, RecursionError:
        return False


class _Head(msgspec.Struct):
    role: Any = msgspec.UNSET
    u: Any = msgspec.UNSET


_decoder = msgspec.json.Decoder(Rpc | AboutNode | InternalRpc | InternalAnswer | Gossip)
_response_decoder = msgspec.json.Decoder(Response)
_NO_U = "unknown"


class _RefusedError(ProtocolError):
    """A frame is rejected, with an MPREG error."""

    def __init__(self, kind: Error, details: str) -> None:
        super().__init__(details)
        self.kind = kind


def _u_of(frame: Frame) -> str | int:
    """Return the `u` of a rejected frame unchanged, so that its sender can match the reply."""
    try:
        u = msgspec.json.decode(frame, type=_Head).u
    except msgspec.DecodeError, ValueError, RecursionError:
        return _NO_U
    return u if isinstance(u, str) or type(u) is int else _NO_U


# --- requests of clients --------------------------------------------------------------------------------------------


class _Request:
    """An open request.

    Raises:
        WorkflowError: If the workflow is invalid.

    Attributes:
        u: The id that the client has chosen.
        record: The record of the run. Only stored if the client requests a summary.
    """

    def __init__(self, rpc: Rpc) -> None:
        self.u = rpc.u
        self._levels_wanted = bool(rpc.return_intermediate_results)
        self._summary_wanted = bool(rpc.include_execution_summary)
        self._workflow = workflow_of(rpc.cmds)
        self._plan = validate(self._workflow)
        self.record = self._plan.record() if self._levels_wanted or self._summary_wanted else None

    def submit(self, run: RunId) -> Submit:
        steps = self._workflow.steps
        bare = [msgspec.structs.replace(step, args=(), kwargs={}) for step in steps]
        return Submit(
            run,
            Workflow(bare, tuple(self._plan.keys) if self._levels_wanted else self._workflow.returns),
            self._plan.needs,
            tuple(Payload((step.args, step.kwargs)) for step in steps),
            tuple((len(step.args), tuple(step.kwargs)) for step in steps),
        )

    def unknown_function(self, errors: list[tuple[str, Any]]) -> str | None:
        """Return the function that no node has, if the run failed for this reason."""
        for step, error in errors:
            if isinstance(error, UnknownFunctionError):
                key = self._plan.keys.get(StepName(step or error.step or ""))
                return "" if key is None else self._workflow.steps[key].function
        return None

    def answer(self, done: RunDone, now_s: float) -> dict[str, Any]:
        """Return the reply to a successful run. Raises UnserialisableResultError if a result cannot be converted to
        JSON.
        """
        results = {name: _plain_result(name, value) for name, value in done.results.items()}
        returned = {name: results[name] for name in self._workflow.returns or ()}
        answer: dict[str, Any] = {"r": returned, "error": None, "u": self.u}
        if self._levels_wanted and self.record is not None:
            answer["intermediate_results"] = self._level_reports(self.record, results, now_s)
        if self._summary_wanted and self.record is not None:
            answer["execution_summary"] = self._summary(self.record)
        return answer

    def _level_reports(self, record: RunRecord, results: dict[StepName, Any], now_s: float) -> list[dict[str, Any]]:
        began_s = now_s - (record.duration_s or record.now_s)
        groups = levels(self._workflow)
        so_far: dict[StepName, Any] = {}
        reports = []
        for i, level in enumerate(groups):
            here = {name: results[name] for name in level}
            so_far = so_far | here
            begin_s, end_s = _span(record, level)
            reports.append(
                {
                    "request_id": self.u,
                    "level_index": i,
                    "level_results": here,
                    "accumulated_results": so_far,
                    "total_levels": len(groups),
                    "completed_levels": i + 1,
                    "timestamp": began_s + end_s,
                    "execution_time_ms": 1000 * (end_s - begin_s),
                }
            )
        return reports

    def _summary(self, record: RunRecord) -> dict[str, Any]:
        spans = [_span(record, level) for level in levels(self._workflow)]
        taken_ms = [1000 * (end_s - begin_s) for begin_s, end_s in spans]
        return {
            "request_id": self.u,
            "total_execution_time_ms": 1000 * (record.duration_s or record.now_s),
            "total_levels": len(spans),
            "level_execution_times": taken_ms,
            "bottleneck_level_index": taken_ms.index(max(taken_ms)),
            "average_level_time_ms": sum(taken_ms) / len(spans),
            "parallel_commands_executed": len(self._workflow.steps),
            "cross_cluster_hops": 0,
        }


def _span(record: RunRecord, level: Iterable[StepName]) -> tuple[float, float]:
    """Return the start of the first step and the end of the last step of a level. Levels can overlap."""
    steps = [record.steps[name] for name in level]
    begin_s = min(step.started_s or 0.0 for step in steps)
    return begin_s, max(begin_s, *(step.ended_s or 0.0 for step in steps))


def _errors(done: RunDone) -> list[tuple[str, Any]]:
    errors: list[tuple[str, Any]] = [("", done.refused.value())] if done.refused is not None else []
    return errors + [(error.step, error.error.value()) for error in done.errors]


def told(error: Any, step: str = "") -> str:
    """Format an exception on one line, without frames and file names, because the client may not be trusted."""
    if not isinstance(error, BaseException):
        return f"{error!r:.60}"
    said = whole(message_of(error))
    if isinstance(error, BaseExceptionGroup):
        said += f": {'; '.join(map(told, error.exceptions))}"
    line = f"{_type_name(error)}: {said}" if said else _type_name(error)
    return f"step {step!r}: {line}" if step else line


def _type_name(error: BaseException) -> str:
    return error.type_name if isinstance(error, RemoteError) else type(error).__name__


def _plain_result(step: StepName, value: Payload) -> Any:
    try:
        return plain(value.value())
    except MpregError as exc:
        raise UnserialisableResultError(f"the result of step {step!r}: {exc}", step=step) from exc
