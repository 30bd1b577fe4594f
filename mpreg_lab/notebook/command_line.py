"""Derive the arguments, help and completion of a magic command from the signature of a Python function.

argparse reads the line, but a mistake raises an error and does not end the kernel.
"""

from __future__ import annotations

import argparse
import difflib
import inspect
import keyword
import re
import shlex
import textwrap
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, NamedTuple, NoReturn

from mpreg_lab.cells.typed import pasted_character, without_comment
from mpreg_lab.errors import MagicError
from mpreg_lab.system.paths import ESCAPE
from mpreg_lab.workflow.steps.names import normal_name

_WIDTH = 80
_COLUMN = 26
_MEANS_JOBS = re.compile(r"-n$|--((n|num|max)[-_]?)?(workers|jobs|cores|cpus|processes|procs?)\b")
"""What other tools call the option --jobs."""
_NAME_OF_OPTION = re.compile(r"-[a-z]|--[a-z]{2,12}(-[a-z]{2,12}){0,2}")
_MEANS_SECRET = re.compile(r"token|secret|pass|key|auth|-t\b")
_SHOWN_SHORT = ("-c", "-o", "-r")
"""Help shows one spelling of an option: these, which the manual uses, or else the long one."""


# --- values -------------------------------------------------------------------------------------------------------


def identifier(text: str) -> str:
    """The name of a variable."""
    if not text.isidentifier() or keyword.iskeyword(text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a name for a variable")
    return normal_name(text)


def seconds(text: str) -> float:
    """Seconds, more than 0. They can have a unit, as in `500ms`."""
    return _number(text, lambda value: 0 < value < float("inf"), "a number of seconds", is_time=True)


def delay(text: str) -> float:
    """Seconds, 0 or more."""
    return _number(text, lambda value: 0 <= value < float("inf"), "a number of seconds, 0 or more", is_time=True)


def share(text: str) -> float:
    """A number between 0 and 1."""
    return _number(text, lambda value: 0 <= value <= 1, "a share between 0 and 1")


def sample(text: str) -> float:
    """A whole number, 1 or more, or a share."""
    return _number(text, lambda n: 0 < n < 1 or (n >= 1 and text.isdecimal()), "a number of steps, or a share below 1")


def whole(text: str) -> int:
    """A whole number, 0 or more."""
    return int(_number(text, lambda value: text.isdecimal(), "a whole number, 0 or more"))


def signed(text: str) -> int:
    """A whole number, which can be negative."""
    return int(_number(text, lambda value: text.removeprefix("-").isdecimal(), "a whole number"))


def number_above_zero(text: str) -> float:
    """A number, more than 0."""
    return _number(text, lambda value: 0 < value < float("inf"), "a number above 0")


def names(text: str) -> list[str]:
    """Names, separated by commas."""
    return [name.strip() for name in text.split(",") if name.strip()]


def _number(text: str, accepts: Callable[[float], bool], expected: str, *, is_time: bool = False) -> float:
    try:
        value = float(text)
    except ValueError:
        from mpreg_lab.view.formats.durations import nanoseconds_of  # `%load_ext` imports no views.

        nanoseconds = nanoseconds_of(text) if is_time and ":" not in text else None
        value = float("nan") if nanoseconds is None else nanoseconds / 1e9
    if not accepts(value):
        raise argparse.ArgumentTypeError(f"{text!r} is not {expected}")
    return value


# --- arguments ----------------------------------------------------------------------------------------------------


class Parameter(NamedTuple):
    """A parameter of a function as a word or an option on a line.

    Attributes:
        placeholder: What stands for the value in help. Empty: an option without a value, which means True.
        text: The help text, unless the docstring of the function describes the parameter.
        suggests: The field of `KnownNames` with the words that completion suggests.
        read: Converts a word; raises argparse.ArgumentTypeError.
        choices: The allowed words; empty if any word is allowed.
        flags: `("-o", "--out")`; empty for a word without a flag. PARAMETERS has only the short form.
        nargs: As in argparse: "" for one word, "?" for at most one, "*" or "+" for several.
        name: The name of the parameter.
        takes_several: Whether an option takes one or more words, and gives a list.
        repeats: Whether an option with one word can be given several times, and gives a list.
    """

    placeholder: str = ""
    text: str = ""
    suggests: str = ""
    read: Callable[[str], Any] = str
    choices: tuple[str, ...] = ()
    flags: tuple[str, ...] = ()
    nargs: str = ""
    name: str = ""
    default: Any = None
    takes_several: bool = False
    repeats: bool = False

    def convert(self, word: str) -> Any:
        """Return the value of a word. Raises argparse.ArgumentTypeError if it is not allowed."""
        if self.choices and word not in self.choices:
            raise argparse.ArgumentTypeError(f"{word!r} is not one of {', '.join(self.choices)}")
        return self.read(word)

    @property
    def written(self) -> str:
        """As help shows it: `--timeout SECONDS`."""
        value = self.placeholder
        if self.flags:
            flag = self.flags[0] if self.flags[0] in _SHOWN_SHORT else self.flags[-1]
            return f"{flag} {value}{' ...' * self.takes_several}".rstrip()
        return {"": value, "?": f"[{value}]", "*": f"[{value} ...]", "+": f"{value} ..."}[self.nargs]

    @property
    def described(self) -> str:
        """The text with choices and default."""
        separator = " or " if len(self.choices) == 2 else ", "
        choices = f": {separator.join(self.choices)}" if self.choices else ""
        shows_default = self.default and "Default: " not in self.text
        return self.text + choices + (f". Default: {self.default}" if shows_default else "")


_RUN = "A variable that holds a run, or its number in %mpreg runs"

PARAMETERS = {
    "a": Parameter("A", "One end of the link: a node, or `client`", "ends"),
    "after": Parameter("AFTER", f"{_RUN}. Default: the last run", "runs"),
    "as_": Parameter("VARIABLE", "The variable for the cluster", "runs", identifier),
    "b": Parameter("B", "The other end of the link", "ends"),
    "before": Parameter("BEFORE", f"{_RUN}. Default: the second-to-last run", "runs"),
    "by_s": Parameter("SECONDS", read=delay),
    "cluster": Parameter(
        "CLUSTER",
        "A variable with a cluster or a Dask client, or a name. Default: the newest",
        "clusters",
        flags=("-c",),
    ),
    "detach": Parameter(text="Do not wait for the end of the run"),
    "delay_s": Parameter("SECONDS", "The additional delay of each frame. 0 ends the delay", read=delay),
    "example": Parameter("EXAMPLE", "The name of an example", "examples"),
    "from_": Parameter("STEP", "Run this step or fan-out again, and all steps that depend on it", "steps"),
    "functions": Parameter("FUNCTION", "Names of functions", "functions", nargs="+"),
    "jitter_s": Parameter("SECONDS", "An additional random delay, at most this long", read=delay),
    "keep": Parameter("RESULTS", "The results that stay readable", choices=("all", "returned")),
    "memory_limit": Parameter("SIZE"),
    "name": Parameter("NAME"),
    "node": Parameter("NODE", "The name of a node", "all_nodes"),
    "nodes": Parameter("NODE", "Names of nodes", "all_nodes", nargs="+"),
    "out": Parameter("VARIABLE", "Keep the run in this variable", "runs", identifier, flags=("-o",)),
    "resources": Parameter("RESOURCES", "Names of resources, separated by commas", "resources", names, flags=("-r",)),
    "run": Parameter("RUN", f"{_RUN}. Default: the last run", "runs"),
    "sample": Parameter("N", read=sample),
    "setting": Parameter("SETTING", "The name of a setting", "settings"),
    "share": Parameter("SHARE", "A number between 0 and 1. 0 ends the fault", read=share),
    "sides": Parameter("NODES", "The nodes of one side, separated by commas", "nodes", names, nargs="+"),
    "slots": Parameter("N", read=whole),
    "step": Parameter("STEP", "The name of a step or fan-out. Default: the first step that failed", "steps"),
    "store": Parameter("FOLDER"),
    "timeout": Parameter("SECONDS", "Cancel the run if it takes longer", read=seconds),
    "transport": Parameter("TRANSPORT", choices=("memory", "ws")),
    "value": Parameter("VALUE", "The new value of the setting", "setting_words"),
}
"""By the name of the parameter, whichever function has it. A parameter that is False by default needs no entry."""


_HELP = Parameter(text="Show this help", flags=("--help",), name="help")


class Command:
    """A magic, or a command of %mpreg, that calls a function.

    Positional parameters of the function are words of the line, keyword-only parameters are options.

    Args:
        magic: `%%mpreg_workflow`, `%mpreg start`.
        function: Its first parameter is the object that the command acts on, and is not part of the line.
        method: The method that the function calls. It describes the command if the function has no docstring, and the
            `**options` of the function are its options.
        more: Returns text for the end of the help.
        examples: Lines, and what they do.
        commands: The commands that may appear on the line, separated by semicolons. The function is given all words
            that are not options of its own.
        on_mistake: Replaces the errors about the words of a line, which could repeat a secret.
        instead: Our options, by what other tools call them.
        parameters: What differs from PARAMETERS.

    Attributes:
        summary: What the command does.
    """

    def __init__(
        self,
        magic: str,
        function: Callable[..., Any],
        method: Callable[..., Any] | None = None,
        /,
        *,
        examples: Mapping[str, str] | None = None,
        more: Callable[[], str] | None = None,
        commands: Mapping[str, Command] | None = None,
        on_mistake: str = "",
        instead: Mapping[str, str] | None = None,
        **parameters: Parameter,
    ) -> None:
        self.on_mistake = on_mistake
        self.instead = instead or {}
        self.magic = magic
        self.function = function
        self.examples = examples or {}
        self.more = more
        self.commands = commands or {}
        known = PARAMETERS | parameters
        own, called = inspect.getdoc(function) or "", (method and inspect.getdoc(method)) or ""
        self.summary = _summary(own) or _summary(called).partition(". ")[0].rstrip(".") + "."
        texts = {name: text.partition(". ")[0] for name, text in _described(called).items()}
        texts |= {name: parameter.text for name, parameter in known.items() if parameter.text} | _described(own)
        self.arguments = tuple(_arguments(function, method, known, texts))

    @property
    def positionals(self) -> tuple[Parameter, ...]:
        return tuple(argument for argument in self.arguments if not argument.flags)

    @property
    def options(self) -> tuple[Parameter, ...]:
        """The options, `--help` last."""
        return (*(argument for argument in self.arguments if argument.flags), _HELP)

    @property
    def usage(self) -> str:
        options = ("[options]",) if len(self.options) > 1 else ()
        return " ".join([self.magic, *(argument.written for argument in self.positionals), *options])

    def words(self, line: str) -> list[str]:
        """Split a line like a shell. Raises MagicError if the words would not be what they look like."""
        words = split_line(self.magic, line, has_commands=bool(self.commands))
        for word, following in pairwise(words):
            # `a=gpu, b=cpu` is two nodes. In `a=gpu, model`, the second resource would become a node.
            if word.endswith(",") and not ("=" in word and re.search("[=:]", following)) and following[:1] != "-":
                if self.on_mistake:
                    _Parser(self).error("")
                raise MagicError(
                    f"{self.magic}: {word!r} ends with a comma. Remove the space after it to continue a list, or the "
                    "comma to separate words"
                )
        return words

    def call(self, target: Any, words: Sequence[str]) -> Any:
        parser = _Parser(self)
        if self.commands:
            values, rest = parser.parse_known_args(words)
            return self.function(target, *rest, **vars(values))
        values = parser.parse_args(words)
        positional: list[Any] = []
        for argument in self.positionals:
            value = getattr(values, argument.name)
            positional += value if argument.nargs in ("*", "+") else [value]
        return self.function(
            target, *positional, **{a.name: getattr(values, a.name) for a in self.arguments if a.flags}
        )

    def written(self, values: Mapping[str, Any]) -> str:
        """The line that gives these arguments."""
        words: list[str] = []
        for argument in self.arguments:
            value = values[argument.name]
            if value != argument.default:
                words += argument.flags[-1:]
                words += [] if value is True else [f"{value:g}" if isinstance(value, float) else str(value)]
        return shlex.join(words)

    def help(self) -> str:
        """The full help text, in 80 columns."""
        return "\n".join(self._help())

    def _help(self) -> Iterator[str]:
        yield self.usage
        yield ""
        yield from textwrap.wrap(self.summary, _WIDTH)
        yield ""
        for argument in (*self.positionals, *self.options):
            yield from in_columns(argument.written, argument.described)
        if self.examples:
            yield ""
            for example, what in self.examples.items():
                yield from in_columns(example, what, 42)
        if self.more:
            yield ""
            yield self.more()


def command_named(name: str, commands: Mapping[str, Command], magic: str) -> Command:
    """The command of that name."""
    if name not in commands:
        from mpreg_lab.workflow.plan import did_you_mean  # Loading the extension must stay quick.

        raise MagicError(f"{magic} has no {name!r}. {did_you_mean(name, commands, 'It has: ')}")
    return commands[name]


def split_line(magic: str, line: str, *, has_commands: bool) -> list[str]:
    """Split a line like a shell. Among commands, a semicolon is a word."""
    splitter = shlex.shlex(typed_line(magic, line), posix=True, punctuation_chars=";" if has_commands else "")
    splitter.whitespace_split, splitter.commenters, splitter.escape = True, "", ESCAPE
    try:
        return list(splitter)
    except ValueError as exc:
        raise MagicError(f"{magic}: {str(exc).lower()}. Close the quotation mark") from exc


def typed_line(magic: str, line: str) -> str:
    """Return the line of a magic without its comment. Raises MagicError for curly quotes and other look-alikes."""
    line = without_comment(line)
    if problem := pasted_character(line):
        raise MagicError(f"{magic}: {problem}. To keep the character, put the word in straight quotes")
    return line


def _arguments(
    function: Callable[..., Any],
    method: Callable[..., Any] | None,
    known: Mapping[str, Parameter],
    texts: Mapping[str, str],
) -> Iterator[Parameter]:
    parameters = inspect.signature(function).parameters
    for parameter in list(parameters.values())[1:]:
        name, default = parameter.name, parameter.default
        takes = known.get(name, Parameter())._replace(name=name, text=texts.get(name, ""))
        if parameter.kind is parameter.VAR_KEYWORD:
            assert method is not None
            yield from (a for a in _arguments(method, None, known, texts) if a.flags and a.name not in parameters)
        elif parameter.kind is parameter.KEYWORD_ONLY:
            # Without an entry in PARAMETERS, only switches can be written on a line; a certificate cannot.
            if name in known or default is False:
                long = "--" + name.strip("_").removesuffix("_s").replace("_", "-")
                yield takes._replace(flags=(*takes.flags, long), nargs="", default=default)
        elif parameter.kind is parameter.VAR_POSITIONAL:
            yield takes._replace(flags=(), nargs=takes.nargs or "*")
        elif default is parameter.empty:
            yield takes._replace(flags=(), nargs="")
        else:
            yield takes._replace(flags=(), nargs="?", default=default)


def _summary(docstring: str) -> str:
    return " ".join(docstring.partition("\n\n")[0].split())


def _described(docstring: str) -> dict[str, str]:
    """The parameters that a docstring describes."""
    section = re.search(r"^Args:\n((?: .*\n?|\n)+)", docstring, re.MULTILINE)
    items = re.split(r"^    (?=\S)", section[1], flags=re.MULTILINE)[1:] if section else []
    pairs = (" ".join(item.split()).partition(": ") for item in items)
    return {name: text.rstrip(".") for name, _, text in pairs}


class _Parser(argparse.ArgumentParser):
    def __init__(self, command: Command) -> None:
        super().__init__(prog=command.magic, add_help=False, allow_abbrev=False)
        self._on_mistake = command.on_mistake
        self._instead = command.instead
        self._flags = [flag for option in command.options for flag in option.flags]
        for argument in command.arguments:
            if command.commands and not argument.flags:
                continue
            if not argument.placeholder:
                self.add_argument(*argument.flags, dest=argument.name, action="store_true")
                continue
            how: dict[str, Any] = {"type": argument.convert}
            if argument.flags:
                how |= {"dest": argument.name} | ({"nargs": "+", "action": "extend"} if argument.takes_several else {})
                how |= {"action": "append"} if argument.repeats else {}
            else:
                how |= {"metavar": argument.placeholder} | ({"nargs": argument.nargs} if argument.nargs else {})
            self.add_argument(*(argument.flags or (argument.name,)), default=argument.default, **how)

    def error(self, message: str) -> NoReturn:
        """Called by argparse if the line is invalid."""
        unknown = message.removeprefix("unrecognized arguments: ").split()
        if self._on_mistake:
            raise MagicError(
                f"{self.prog}: {self._without_values(unknown)}. {self.prog} --help lists the options"
            ) from None
        near = difflib.get_close_matches(unknown[0], self._flags, 1) if unknown and unknown[0].startswith("-") else []
        if "--jobs" in self._flags and unknown and _MEANS_JOBS.match(unknown[0]):
            near = ["--jobs"]
        if ours := next(filter(None, (self._instead.get(word.partition("=")[0]) for word in unknown)), None):
            near = [ours]
        hint = f" Did you mean {near[0]}?" if near else ""
        raise MagicError(f"{self.prog}: {message}.{hint} {self.prog} --help lists the options")

    def _without_values(self, words: list[str]) -> str:
        """Describe a mistake, and repeat only the words that are clearly names of options."""
        names = dict.fromkeys(word.partition("=")[0] for word in words)
        flags = [name for name in names if _NAME_OF_OPTION.fullmatch(name) and name not in self._flags]
        if not flags:
            return self._on_mistake
        text = f"it takes no {' and no '.join(flags)}"
        return f"{text}: {self._on_mistake}" if _MEANS_SECRET.search(" ".join(flags)) else text


def in_columns(left: str, right: str, column: int = _COLUMN) -> Iterator[str]:
    """Lines of 80 columns: a term, and its description from the given column on."""
    lines = textwrap.wrap(right, _WIDTH - column)
    if len(left) + 4 > column:
        yield f"  {left}"
    else:
        yield f"  {left:<{column - 2}}{lines.pop(0) if lines else ''}".rstrip()
    for line in lines:
        yield " " * column + line
