"""Completion (Tab) and descriptions (Shift-Tab) in cells and on lines of magics.

The functions take a text and the position of the cursor, and return words. `hints.py` installs them in IPython.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import islice, pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from mpreg_lab.client.history import SavedRun
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.local import Launched, running_clusters
from mpreg_lab.errors import MpregError
from mpreg_lab.examples import EXAMPLES
from mpreg_lab.notebook.clusters import Notebook, members
from mpreg_lab.notebook.command_line import Command, Parameter, names
from mpreg_lab.notebook.dask_clients import is_of_dask
from mpreg_lab.notebook.settings import SETTINGS
from mpreg_lab.protocol.messages import FunctionInfo, Member, ParameterKind
from mpreg_lab.view.cluster_status import Life
from mpreg_lab.workflow.steps.resources import split
from mpreg_lab.workflow.steps.step_options import CELL_OPTIONS, STEP_OPTIONS, option_name, signature

from .commands import COMMANDS
from .dispatch import CELL_MAGICS, WORKFLOW
from .load_cell import LOAD

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

T = TypeVar("T")


class Completion(NamedTuple):
    """One completion.

    Attributes:
        kind: The icon that a notebook shows beside it.
    """

    text: str
    kind: str


class Completions(NamedTuple):
    """Words that may replace the last `length` characters before the cursor.

    Attributes:
        with_python: Whether IPython adds what it suggests in a plain cell.
    """

    length: int
    words: tuple[Completion, ...] = ()
    with_python: bool = False


# --- names --------------------------------------------------------------------------------------------------------

_ANSWER_S = 0.5
"""How long to wait for the answer of a cluster, so that Tab does not hang."""
_FILES = 200


class KnownNames:
    """The names that can be suggested. Each kind is looked up when it is first needed."""

    def __init__(
        self, variables: dict[str, Any], cluster: str | None = None, visible: Sequence[str] | None = None
    ) -> None:
        self._notebook = Notebook(variables)
        self._cluster = cluster
        self.names = list(variables) if visible is None else visible
        self.commands = list(COMMANDS)
        self.examples = list(EXAMPLES)
        self.settings = {key: setting.choices for key, setting in SETTINGS.items()}

    @cached_property
    def members(self) -> tuple[Member, ...]:
        return _soon(lambda: members(self._notebook.cluster(self._cluster)))

    @cached_property
    def functions(self) -> dict[str, FunctionInfo]:
        infos = {info.name: info for member in self.members for info in member.functions}
        return {name: infos[name] for name in sorted(infos)}

    @property
    def resources(self) -> Sequence[str]:
        return list(dict.fromkeys(split(each)[0] for member in self.members for each in member.resources))

    @property
    def nodes(self) -> Sequence[str]:
        return [member.name for member in self.members]

    @property
    def all_nodes(self) -> Sequence[str]:
        """All nodes, including those that have ended and can be started again."""
        status = _soon(lambda: self._notebook.local_cluster(self._cluster).status().nodes)
        return [*self.nodes, *(node.name for node in status if node.life in (Life.STOPPED, Life.DEAD))]

    @property
    def ends(self) -> Sequence[str]:
        return [*self.all_nodes, "client"]

    @property
    def clusters(self) -> Sequence[str]:
        values = ((name, self._notebook.names[name]) for name in self.names)
        held = (name for name, value in values if isinstance(value, Launched | Client) or is_of_dask(value))
        return list(dict.fromkeys([*held, *(cluster.name for cluster in running_clusters())]))

    @property
    def runs(self) -> Sequence[str]:
        return [name for name in self.names if isinstance(self._notebook.names[name], SavedRun)]

    @property
    def steps(self) -> Sequence[str]:
        """The fan-outs and the other steps of the newest run."""
        for record in _soon(lambda: self._notebook.runs(self._cluster).records[-1:]):
            members = {step for group in record.groups for step in group.steps}
            alone = (name for name in record.steps if name not in members)
            return [*(group.name for group in record.groups), *alone]
        return []

    @property
    def saved(self) -> Sequence[str]:
        """Files of the current folder that may hold a run."""
        return sorted(str(file) for file in islice(Path().glob("*.json"), _FILES))


def _soon(ask: Callable[[], Iterable[T]]) -> tuple[T, ...]:
    """The answer of a cluster; nothing if there is none, or if it takes too long."""
    said: list[T] = []

    def listen() -> None:
        try:
            said.extend(ask())
        except MpregError, ConnectionError:
            pass

    asking = threading.Thread(target=listen, name="mpreg-hints", daemon=True)
    asking.start()
    asking.join(_ANSWER_S)
    return tuple(said)


# --- in a workflow cell -------------------------------------------------------------------------------------------

_OF_VARIABLES = ("statement", "instance")
"""The kinds of the completions for steps and variables."""


def complete_cell(text: str, cursor: int, known: KnownNames) -> Completions | None:
    """The words that fit at the cursor of a workflow cell, without its first line.

    Returns:
        None: this is an expression of the notebook, such as `np.me`, which IPython completes.
    """
    place = _place_of(text, cursor)
    if place.comment:
        return Completions(0)
    if place.string is not None:
        return _in_string(text, cursor, place, place.string, known)
    start, _ = _word_at(text, cursor)
    words = _in_code(text, start, cursor, place, known)
    if words is None:
        return None
    # Before the first letter, hundreds of built-in names would bury the few words that only we know.
    stands_alone = start == cursor and any(word.kind not in _OF_VARIABLES for word in words)
    return _fitting(text[start:cursor], words)._replace(with_python=not stands_alone)


def _in_string(text: str, cursor: int, place: _Place, start: int, known: KnownNames) -> Completions | None:
    inner = place.brackets[-1] if place.brackets else None
    if inner is not None and inner.char == "[" and inner.callee and inner.callee not in _steps_of(text):
        return None  # the key of a variable
    words: list[Completion] = []
    option = option_name(inner.callee) if inner is not None and inner.operator == "|" else None
    if place.formatted:
        pass
    elif option == "node":
        words = _words(known.nodes, "node")
    elif option == "resources" or place.takes_resources:
        words = _words(known.resources, "resource")
    close = "" if text.startswith(place.quote, cursor) else place.quote
    found = _fitting(text[start:cursor], [word._replace(text=word.text + close) for word in words])
    return found._replace(with_python=not words)  # IPython completes paths, and the fields of an f-string.


def _in_code(text: str, start: int, cursor: int, place: _Place, known: KnownNames) -> list[Completion] | None:
    before = text[place.after : start]
    if not place.brackets and not (place.fan_out and re.search(r"\bfor\b", before)):
        if not place.operator:
            return _words(_steps_of(text, place.start), "statement")  # the last line names results
        if before.strip():
            return []
        if place.operator == "=":
            return _words(known.functions, "function")
        return _words(CELL_OPTIONS, "function") if place.operator == "|" else _quoted(known.resources, "resource")
    if not place.brackets and not re.search(r"\b(in|if)\s+([^\s].*)?$", before, re.DOTALL):
        return []  # the name of a loop variable
    root, dot, _ = text[start:cursor].partition(".")
    if dot:
        # The fields of a result are not known before the run.
        return [] if root in _steps_of(text) else None
    if place.brackets and place.takes_resources:
        return _quoted(known.resources, "resource")
    call = place.call
    if call is not None and call.operator == "|":
        return _in_option(call, text, place.start, known)
    keywords = _keywords(call, known) if call is not None and call is place.brackets[-1] else []
    return [*keywords, *_words(_steps_of(text, place.start), "statement"), *_variables(known, text)]


def _in_option(call: _Bracket, text: str, start: int, known: KnownNames) -> list[Completion]:
    if call.callee == "after":
        return _words(_steps_of(text, start), "statement")
    name = option_name(call.callee)
    option = STEP_OPTIONS.get(name or "")
    if option is not None and call.arguments.count(",") >= (0 if option.is_switch else 1):
        return [Completion(f"{keyword}=", "param") for keyword in option.keywords]
    if name == "node":
        return [*_quoted(known.nodes, "node"), *_variables(known, text)]
    if name == "resources":
        return [*_quoted(known.resources, "resource"), *_variables(known, text)]
    return _variables(known, text)


def _keywords(call: _Bracket, known: KnownNames) -> list[Completion]:
    """The parameters of a function that can be given by name and are not given yet."""
    info = known.functions.get(call.callee)
    if info is None or info.parameters is None:
        return []
    *complete, _ = call.arguments.split(",")
    given = [found[1] if (found := _KEYWORD.match(argument)) else None for argument in complete]
    positional = [p.name for p in info.parameters if p.kind <= ParameterKind.POSITIONAL_OR_KEYWORD]
    taken = {*given, *positional[: given.count(None)]}
    by_name = (ParameterKind.POSITIONAL_OR_KEYWORD, ParameterKind.KEYWORD_ONLY)
    return [Completion(f"{p.name}=", "param") for p in info.parameters if p.kind in by_name and p.name not in taken]


def _variables(known: KnownNames, text: str) -> list[Completion]:
    loops = re.findall(r"\bfor\s+([^\W\d]\w*)", text)
    steps = set(_steps_of(text))
    return _words((name for name in dict.fromkeys([*loops, *known.names]) if name not in steps), "instance")


def _quoted(names: Iterable[str], kind: str) -> list[Completion]:
    return _words((f'"{name}"' for name in names), kind)


# --- on the line of a magic ---------------------------------------------------------------------------------------

_ICONS = {
    "all_nodes": "node",
    "clusters": "instance",
    "ends": "node",
    "functions": "function",
    "nodes": "node",
    "resources": "resource",
    "runs": "instance",
    "saved": "path",
    "steps": "statement",
}
"""The icons for the properties of KnownNames; the others have that of a keyword."""

_COMMAND_BEGINS = re.compile(r"(.*;)?(\s*at\s+\S+(?=\s))?")


def complete_command(
    before: str, commands: Mapping[str, Command], known: KnownNames, flags: Iterable[str] = ("--help",)
) -> Completions | None:
    """The words that fit at the end of a line that begins with the name of a command. None for unknown commands."""
    name, space, rest = before.lstrip().partition(" ")
    if not space:
        return _fitting(name, _words([*commands, *flags]))
    return complete_line(rest, commands[name], known) if name in commands else None


def complete_line(before: str, command: Command, known: KnownNames) -> Completions:
    """The words that fit at the end of a line of arguments."""
    if command.commands:
        begin = _COMMAND_BEGINS.match(before).end()  # type: ignore[union-attr]  # it matches any text
        found = complete_command(before[begin:], command.commands, known, _flags(command, []))
        if found is not None:
            return found
    words = before.split()
    prefix = words.pop() if words and not before[-1].isspace() else ""
    with_value = {flag: option for option in command.options if option.placeholder for flag in option.flags}
    if words and words[-1] in with_value:
        return _value(prefix, with_value[words[-1]], words, known)
    if prefix.startswith("-"):
        return _fitting(prefix, _words(_flags(command, words)))
    flags = {flag for option in command.options for flag in option.flags}
    given = sum(word not in flags and before not in with_value for before, word in pairwise(["", *words]))
    # Only the last one takes several words.
    next_ones = command.positionals[given:] or [each for each in command.positionals if each.nargs in ("*", "+")]
    found = _value(prefix, next_ones[0], words, known) if next_ones else Completions(0)
    return found if prefix else found._replace(words=(*found.words, *_words(_flags(command, words))))


def _value(prefix: str, argument: Parameter, words: list[str], known: KnownNames) -> Completions:
    if argument.read is names:
        prefix = prefix.rpartition(",")[2]
    if argument.suggests == "setting_words":
        found = known.settings.get(words[0], ())
    else:
        found = argument.choices or getattr(known, argument.suggests, ())
    taken = words if argument.nargs in ("*", "+") else ()
    icon = _ICONS.get(argument.suggests, "keyword")
    return _fitting(prefix, [Completion(word, icon) for word in found if word not in taken])


def _flags(command: Command, words: list[str]) -> list[str]:
    """The long form of each option that is not on the line yet."""
    return [option.flags[-1] for option in command.options if not set(option.flags) & set(words)]


def _words(texts: Iterable[str], kind: str = "keyword") -> list[Completion]:
    return [Completion(text, kind) for text in texts]


def _fitting(prefix: str, words: Iterable[Completion]) -> Completions:
    start = prefix.lower()
    found = [word for word in words if word.text.lower().startswith(start)]
    if not found and start:
        # gp stands for '"gpu"', too.
        found = [word for word in words if word.text.strip('"').lower().startswith(start)]
    return Completions(len(prefix), tuple(dict.fromkeys(found)))


# --- where the cursor is ------------------------------------------------------------------------------------------

_STEP = re.compile(r"^([^\W\d]\w*)[ \t]*=(?!=)", re.MULTILINE)
_FAN_OUT = re.compile(r"[^\W\d]\w*[ \t]*=\s*\[")
_FORMATTED = re.compile(r"(?i)(?<!\w)(f|fr|rf)\Z")
_KEYWORD = re.compile(r"\s*([^\W\d]\w*)\s*=(?!=)")
_CALLEE = re.compile(r"([@|=]?)\s*+((?:[^\W\d][\w.]*+)?)[ \t]*+\Z")
_CLOSED = re.compile(r"\([^()[\]{}]*\)|\[[^()[\]{}]*\]|\{[^()[\]{}]*\}")
_TOKEN = re.compile(
    r"""\#[^\n]*
      | (?P<triple>\"{3}|'{3})(?:\\.?|(?!(?P=triple)).)*(?P<end3>(?P=triple))?
      | (?P<single>["'])(?:\\.?|(?!(?P=single))[^\n\\])*(?P<end1>(?P=single))?""",
    re.DOTALL | re.VERBOSE,
)
"""A comment, or a string, which may be open: then it goes on to the end of the text or, with single quotation marks, of
the line."""


class _Bracket(NamedTuple):
    """An open bracket.

    Attributes:
        callee: The name before it; may be empty.
        operator: The operator before that: "@", "|", "=" or "".
        arguments: The text in it, up to the next open bracket or the cursor.
    """

    char: str
    callee: str
    operator: str
    arguments: str


class _Place(NamedTuple):
    """The surroundings of the cursor.

    Attributes:
        brackets: The open brackets, the outermost first. The bracket of a fan-out is not included.
        fan_out: Whether the cursor is in a fan-out: `name = [`.
        start: Where the step begins.
        operator: The last operator outside of brackets: "", "=", "@", or "|".
        after: The position after this operator.
        comment: Whether the cursor is in a comment.
        string: The start of the contents of the string at the cursor. None if the cursor is not in a string.
        quote: The quotation mark of the string.
        formatted: Whether it is an f-string.
    """

    brackets: list[_Bracket]
    fan_out: bool
    start: int
    operator: str
    after: int
    comment: bool = False
    string: int | None = None
    quote: str = ""
    formatted: bool = False

    @property
    def call(self) -> _Bracket | None:
        return next((b for b in reversed(self.brackets) if b.char == "(" and b.callee), None)

    @property
    def takes_resources(self) -> bool:
        """Whether the cursor is after `@`, or in a tuple, list or set that follows it."""
        if not self.brackets:
            return self.operator == "@"
        return not self.brackets[-1].callee and self.brackets[-1].operator == "@"


def _steps_of(text: str, but: int = -1) -> list[str]:
    """The names of the steps in a cell, without the step that begins at the position `but`."""
    return list(dict.fromkeys(found[1] for found in _STEP.finditer(text) if found.start() != but))


def _place_of(text: str, cursor: int) -> _Place:
    """The surroundings of the cursor. The text may be incomplete, so Python's tokenizer cannot read it."""
    # Without strings, comments and closed brackets, only open brackets are left. All positions stay the same.
    code = _TOKEN.sub(_blank, text[:cursor])
    while code != (code := _CLOSED.sub(_blank, code)):
        pass
    # A new step begins even if a bracket of the one before is still open.
    start = max((step.start() for step in _STEP.finditer(code + text[cursor:]) if step.start() <= cursor), default=0)
    fan_out = _FAN_OUT.match(code, start)
    if fan_out:
        code = f"{code[: fan_out.end() - 1]} {code[fan_out.end() :]}"
    outside, *inside = re.split(r"([(\[{])", code[start:])
    if "\n" in outside and not fan_out:
        start += outside.rindex("\n") + 1
        outside = outside[outside.rindex("\n") + 1 :]
    operators = list(re.finditer(r"^[^=@|]*=|[@|]", outside))
    operator, after = (operators[-1][0][-1], start + operators[-1].end()) if operators else ("", start)
    if fan_out:
        after = max(after, fan_out.end())
    brackets = []
    before = outside
    for char, arguments in zip(inside[::2], inside[1::2], strict=True):
        found = _CALLEE.search(before)
        assert found is not None
        brackets.append(_Bracket(char, found[2] if char != "{" else "", found[1], arguments))
        before = arguments
    place = _Place(brackets, fan_out is not None, start, operator, after)
    for token in _TOKEN.finditer(text, 0, cursor):
        quote = token["triple"] or token["single"]
        if token.end() == cursor and not quote:
            return place._replace(comment=True)
        if token.end() == cursor and not (token["end3"] or token["end1"]):
            formatted = _FORMATTED.search(text, 0, token.start()) is not None
            return place._replace(string=token.start() + len(quote), quote=quote, formatted=formatted)
    return place


def _blank(found: re.Match[str]) -> str:
    return "\0" * len(found[0])


def _word_at(text: str, cursor: int) -> tuple[int, int]:
    """The start and the end of the name at the cursor, including dots."""
    before, after = re.search(r"[\w.]*\Z", text[:cursor]), re.match(r"[\w.]*", text[cursor:])
    assert before is not None
    assert after is not None
    return before.start(), cursor + after.end()


# --- Shift-Tab ----------------------------------------------------------------------------------------------------

_RED, _END = "\x1b[31m", "\x1b[39m"


def described(text: str, cursor: int, members: Iterable[Member]) -> str | None:
    """The description of the function or option at the cursor of a workflow cell, without its first line.

    Returns:
        None: it is neither; it may be a variable of the notebook.
    """
    place = _place_of(text, cursor)
    if place.comment:
        return None
    start, end = (cursor, cursor) if place.string is not None else _word_at(text, cursor)
    if start < end and not place.brackets:
        name, operator = text[start:end], place.operator
    elif place.call is None or (start < end and text.startswith("(", end)):
        return None  # nothing, or a function of the notebook among the arguments
    else:
        name, operator = place.call.callee, place.call.operator
    if operator != "|":
        return _function(name, members)
    option = name if name in CELL_OPTIONS else option_name(name)
    return None if option is None else _sections({"Option": signature(option), "Docstring": CELL_OPTIONS[option].text})


def _function(name: str, members: Iterable[Member]) -> str | None:
    holders = [(member, info) for member in members for info in member.functions if info.name == name]
    if not holders:
        return None
    info = holders[0][1]
    nodes = (f"{m.name} ({', '.join(m.resources)})" if m.resources else m.name for m, _ in holders)
    return _sections(
        {
            "Signature": f"{name}{info.signature}",
            "Docstring": info.doc or "<no docstring>",
            "Nodes": ", ".join(nodes),
            "Needs": ", ".join(info.resources),
            "Type": "function of the cluster",
        }
    )


def _sections(sections: Mapping[str, str]) -> str:
    """The format in which IPython describes functions."""
    return "\n".join(
        f"{_RED}{title}:{_END}" + ("\n" if "\n" in text else " " * (10 - len(title))) + text
        for title, text in sections.items()
        if text
    )


# --- in IPython ----------------------------------------------------------------------------------------------------

_MAGIC_LINE = re.compile(r"(%%\w+|\s*(?:[^\W\d]\w*\s*=\s*)?%mpreg) (.*)")


def complete(shell: InteractiveShell, text: str, cursor: int) -> Completions | None:
    """The completions in a cell; None outside of the magics of mpreg_lab."""
    first, _, body = text.partition("\n")
    magic = first.partition(" ")[0]
    if magic in CELL_MAGICS and cursor > len(first):
        if CELL_MAGICS[magic] not in (WORKFLOW, LOAD):
            return None
        return complete_cell(body, cursor - len(first) - 1, _known_names(shell, first))
    line = _MAGIC_LINE.match(text[:cursor].rpartition("\n")[2])
    if line is None:
        return None
    known = _known_names(shell, line[2] + text[cursor:].partition("\n")[0])
    if line[1] in CELL_MAGICS:
        return complete_line(line[2], CELL_MAGICS[line[1]], known)
    return None if line[1].startswith("%%") else complete_command(line[2], COMMANDS, known) or Completions(0)


def describe(shell: InteractiveShell, text: str, cursor: int) -> str | None:
    """The description of the word at the cursor of a workflow cell; None if IPython should describe it."""
    first, _, body = text.partition("\n")
    if CELL_MAGICS.get(first.partition(" ")[0]) not in (WORKFLOW, LOAD) or cursor <= len(first):
        return None
    return described(body, cursor - len(first) - 1, _known_names(shell, first).members)


def _known_names(shell: InteractiveShell, line: str) -> KnownNames:
    """The names for the cluster that the line of a magic selects with -c."""
    names, hidden = shell.user_ns, shell.user_ns_hidden
    visible = [name for name in names.copy() if not name.startswith("_") and name not in hidden]
    selected = (value for flag, value in pairwise(line.split()) if flag in ("-c", "--cluster"))
    return KnownNames(names, next(selected, None), visible)
