"""The syntax of lines in the notation, and the positions of errors."""

from __future__ import annotations

import ast
import builtins
import io
import itertools
import linecache
import re
import tokenize
import unicodedata
import zlib
from collections import ChainMap
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from types import CodeType, FunctionType, MappingProxyType, ModuleType
from typing import Any, Literal, NamedTuple, NoReturn, Self, cast

from mpreg_lab.cells.reading.scopes import free_names, root_of
from mpreg_lab.cells.reading.trees import copied_tree
from mpreg_lab.cells.typed import dedented, look_alike
from mpreg_lab.errors import NotationError
from mpreg_lab.types import FunctionName, StepName
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.plan import SENT_FUNCTION, is_expression
from mpreg_lab.workflow.steps.limits import MAX_STEPS
from mpreg_lab.workflow.steps.step_options import (
    STEP_OPTIONS,
    StepOption,
    cell_words,
    hint_in_cell,
    option_name,
    signature,
    signatures,
)
from mpreg_lab.workflow.steps.text import plain

from .early_values import Replacements, span_of
from .placed_arguments import called_in, consumes_map, parts_for_notebook

FILENAME = "<workflow>"
"""The file name of the text in tracebacks and warnings."""
_LISTING = "mpreg_lab.engine.items.fan_outs"
_LINE_FILE = "<workflow %08x>"
"""The file name of the code of a line, with a checksum. Tracebacks find source code by file name."""

_WIDTH = 80
_INDENT = "    "
_FORBIDDEN = re.compile("[\0\ud800-\udfff]")
_INVALID = re.compile(r"invalid .*character .*U\+([0-9A-F]+)")
_MAGIC = re.compile(r"\s*(\w+\s*=\s*)?[%!]|.*\?\s*$")
_DRAWS = re.compile(r"rand|rng|sample|choice|permut|shuffle|uuid|^next$")
"""Parts of the names of functions and methods that give another value each time."""


class PlainPython(Exception):  # noqa: N818  # It is no error.
    """A statement is no line of the notation, so Python must run it."""


class Source:
    """A text in the notation. Creates errors with positions in it.

    Attributes:
        text: The text, without the indentation that its lines have in common.
        lines: The lines without line endings, split in the same way as by Python.
        functions: The names of options that the notebook uses for functions of its own.
        variables: The names of the notebook, except modules.
        doubts: The advice and the notes about its lines.
        defers_annotations: Whether an earlier cell has imported `annotations` from `__future__`.
        has_stages: Whether its loops get stages, so that their lines can have options.
        seeded: The global generators that have a seed.
        may_be_cached: Whether its steps may use the cache. See `Reader`.
        on_threads: Whether its steps run in this process, where their functions share the global variables.
        are_independent: Whether its author has declared the items of its comprehensions independent.
        is_placed: Returns whether the function of a name may call one that only some nodes may run.
        needs_notebook: Returns whether the function of a name changes variables, of which a step would have copies.
        replacements: The parts that the notebook has evaluated for an earlier run of the same cell.
        whole_lines: The lines of the comprehensions that have proved too long for a fan-out.
    """

    def __init__(self, text: str, namespace: Mapping[str, object] = MappingProxyType({})) -> None:
        self.functions = {name for name in cell_words() if _is_own_function(namespace.get(name))}
        self.variables = {name for name, value in list(namespace.items()) if type(value) is not ModuleType}
        self._modules = namespace.keys() - self.variables
        self.doubts: list[str] = []
        self.defers_annotations = False
        self.has_stages = False
        self.may_be_cached = True
        self.on_threads = self.are_independent = False
        self.seeded: tuple[str, ...] = ()
        self.is_placed: Callable[[str], bool] | None = None
        self.needs_notebook: Callable[[str], bool] | None = None
        self.replacements = Replacements()
        self.whole_lines: Collection[int] = ()
        self.text = dedented(text)
        self.lines = re.split(r"\r\n?|\n", self.text)

    def is_known(self, name: str) -> bool:
        """Whether the notebook or Python has a name. Otherwise, only the cluster can have such a function."""
        return name in self.variables or name in self._modules or hasattr(builtins, name)

    def tree(self) -> ast.Module:
        """Return the syntax tree of the text.

        Raises:
            NotationError: If the text contains an invalid character, or too many steps.
            SyntaxError: If the text is not valid Python.
        """
        for line, content in enumerate(self.lines, 1):
            if found := _FORBIDDEN.search(content):
                message = f"not valid Python: the character {found[0]!a} is not allowed in code"
                raise self.error_at(line, found.start(), found.end(), message)
        if len(self.lines) > MAX_STEPS + 2:  # Fewer cannot be too many, with a magic and the results to return.
            self._check_length()
        return self.replacements.apply(ast.parse(self.text, FILENAME))

    def _check_length(self) -> None:
        """Refuse too many statements before they are parsed. Their syntax tree needs kilobytes for each."""
        tokens = tokenize.generate_tokens(io.StringIO(self.text, newline=None).readline)
        ends = (token.start[0] for token in tokens if token.type == tokenize.NEWLINE)
        with suppress(tokenize.TokenError, SyntaxError):  # The parser reports it.
            for line in itertools.islice(ends, MAX_STEPS + 1, None):
                message = f"the workflow has more than {MAX_STEPS:,} steps. Split it into several"
                raise self.error_at(line, 0, None, message)

    def error(self, node: ast.stmt | ast.expr, message: str, *, step: str | None = None) -> NotationError:
        """Return an error at a node of the syntax tree."""
        return self.error_at(*self._place(node), message, step=step)

    def error_at(
        self, line: int, column: int, end_column: int | None, message: str, *, step: str | None = None
    ) -> NotationError:
        """Return an error at a position. Lines count from 1, and columns from 0, in characters."""
        text = self.lines[line - 1] if line <= len(self.lines) else ""
        return NotationError(message, line=line, column=column, end_column=end_column, text=text, step=step)

    def file_with_lines(self, kind: str = "workflow") -> str:
        """Return a file name under which tracebacks and warnings find the lines of the text."""
        file = f"<{kind} {zlib.crc32(self.text.encode()):08x}>"
        linecache.cache[file] = len(self.text), None, [f"{line}\n" for line in self.lines], file
        return file

    def compiled(self, body: list[ast.stmt], kind: str = "workflow", flags: int = 0) -> CodeType:
        """Compile statements of the text, so that tracebacks can show their lines."""
        module = ast.fix_missing_locations(ast.Module(body, []))
        code: CodeType = compile(module, self.file_with_lines(kind), "exec", flags, dont_inherit=True)
        return code

    def words(self, node: ast.stmt) -> set[str]:
        """Return the words in the lines of a statement."""
        return set(re.findall(r"\w+", self.only(node)))

    def syntax_error(self, exc: SyntaxError) -> NotationError:
        """Convert a SyntaxError of Python."""
        line = min(exc.lineno or 1, len(self.lines))
        text = self.lines[line - 1]
        invalid = _INVALID.match(exc.msg)
        if invalid and (char := chr(int(invalid[1], 16))) in text and (problem := look_alike(char)):
            column = (exc.offset or 0) - 1
            column = column if text[column : column + 1] == char else text.index(char)
            return self.error_at(line, column, column + 1, f"not valid Python: {problem}")
        if _MAGIC.match(text):
            message = "magics, shell commands and ? are not allowed in a workflow. Use a separate cell"
            return self.error_at(line, _indentation(text), len(text.rstrip()), message)
        message = f"not valid Python: {exc.msg}"
        if (exc.text or "").rstrip("\r\n") != text or not exc.offset or exc.offset < 1:
            # For errors inside an f-string, Python 3.11 reports columns that are not relative to the line.
            return self.error_at(line, _indentation(text), len(text.rstrip()), message)
        end = min(exc.end_offset or 0, len(text) + 1)  # Python 3.12 and later also report positions after the line.
        end_column = len(text) if (exc.end_lineno or line) > line else end - 1 if end > exc.offset else None
        return self.error_at(line, min(exc.offset - 1, len(text)), end_column, message)

    def too_deep(self) -> NotationError:
        """Return an error for text that is nested too deeply for Python's parser.

        The parser does not report the position, so the error refers to the longest line.
        """
        line, text = max(enumerate(self.lines, 1), key=lambda numbered: len(numbered[1]))
        return self.error_at(line, 0, len(text), "this is nested too deeply for Python. Split it into several steps")

    def error_inside(
        self, node: ast.stmt | ast.expr, positions: tuple[int | None, int | None, int | None, int | None], message: str
    ) -> NotationError:
        """Return an error at a position in the compiled code of `node`, in the format of `co_positions`."""
        line, end_line, start, end = positions
        last = node.end_lineno or node.lineno
        if line is None or end_line is None or start is None or end is None or not node.lineno <= line <= last:
            return self.error(node, message)
        return self.error_at(*self._characters(line, start, end_line, end), message)

    def segment(self, node: ast.stmt | ast.expr) -> str:
        """Return the source code of a node as one line."""
        # Python's `ast.get_source_segment` splits the whole text into lines each time.
        lines = [line.encode() for line in self.lines[node.lineno - 1 : node.end_lineno]]
        lines[-1] = lines[-1][: node.end_col_offset]
        lines[0] = lines[0][node.col_offset :]
        return " ".join(b" ".join(lines).decode().split())

    def only(self, statement: ast.stmt) -> str:
        """Return the lines of a statement, after as many empty lines as there are lines before it."""
        return "\n" * (statement.lineno - 1) + "\n".join(self.lines[statement.lineno - 1 : statement.end_lineno])

    def _place(self, node: ast.stmt | ast.expr) -> tuple[int, int, int]:
        end_line, end = node.end_lineno or node.lineno, node.end_col_offset or node.col_offset
        return self._characters(node.lineno, node.col_offset, end_line, end)

    def _characters(self, line: int, start: int, end_line: int, end: int) -> tuple[int, int, int]:
        # Python reports columns as byte offsets in UTF-8.
        encoded = self.lines[line - 1].encode()
        column = len(encoded[:start].decode(errors="ignore"))
        end_column = len((encoded if end_line > line else encoded[:end]).decode(errors="ignore"))
        return line, column, end_column


def format_error(error: NotationError) -> str:
    """Return the error with its source line and carets that mark the position. The source is cut to 80 columns."""
    text = "".join(char if char.isprintable() else " " for char in error.text)
    message = plain(str(error))  # It can contain the message of an exception.
    if not text.strip():
        return f"line {error.line}:\n{message}"
    column = min(error.column, len(text))
    end = min(max(error.end_column or 0, column + 1), max(len(text), column + 1))
    start, stop = _window(text, column, _WIDTH - len(_INDENT))
    before, after = "…" if start else "", "…" if stop < len(text) else ""
    carets = " " * _cells(before + text[start:column]) + "^" * max(1, _cells(text[column : min(end, stop)]))
    return f"line {error.line}:\n{_INDENT}{before}{text[start:stop]}{after}\n{_INDENT}{carets}\n{message}"


def _window(text: str, column: int, width: int) -> tuple[int, int]:
    """Return the part of a line to show: all of it, or a part around `column` that leaves space for two ellipses."""
    if _cells(text) <= width:
        return 0, len(text)
    width -= len("……")
    start = stop = column
    while start > 0 and _cells(text[start - 1 : column]) <= width // 3:
        start -= 1
    while stop < len(text) and _cells(text[start : stop + 1]) <= width:
        stop += 1
    while start > 0 and _cells(text[start - 1 : stop]) <= width:
        start -= 1
    return start, stop


def _cells(text: str) -> int:
    """Return the width of a text in terminal columns."""
    return sum(0 if unicodedata.combining(c) else 2 if unicodedata.east_asian_width(c) in "WF" else 1 for c in text)


def _indentation(text: str) -> int:
    return len(text) - len(text.lstrip())


Kind = Literal["step", "group", "list", "member", "mixed", "value"]
"""The kind of a name: a step, a fan-out, or a loop variable.

A fan-out is a "group" if the number of its steps is known before the run, and otherwise a "list". A loop variable is a
"member" if it represents a result, and "mixed" if it may represent one or be another value, as in a loop over
`zip(scores, names)`."""

_NO_VALUE = "{name!r} is a step: its result exists only when the workflow runs"

WITH_ITEMS = "__with_items__"
"""The name of a function that takes a variable and keys, and returns an object with these items.

It is called for `run["x"]`, because results of earlier runs are sent as references."""
INNER_STEP = "__inner_step__"
"""The name of a function that evaluates expressions in arguments that use results. See `notation._InnerStep`."""
PLACED_STEP = "__placed_step__"
"""The name of a function that makes a step of an argument with a placed call. See `placed_arguments`."""
PART = "__part__"
"""The name of a function that returns a reference to a part of a result, or evaluates this part in a step."""
KNOWN = "__known__"
"""The name of a function that returns a value that must be known before the run."""
ONCE = "__once__"
"""The name of a function that calls another one, but only once for each place in the text."""
EARLY = "__early__"
"""The name of `EarlyValues.note_argument`."""
ITEM = "__item__"
"""The name of the loop variables of a fan-out over a result, as a tuple of references."""
ITEMS = "<items>"
"""The name of the list with the values of the loop variables for all items."""

ZIP = "<zip>"
"""A name of `zip` that the notebook cannot redefine."""


class Wait(NamedTuple):
    """Why a line waits for another one, without using its result.

    Attributes:
        reason: Such as `line 3 may write a database`.
        outdates: Whether the cached result of the line is outdated when the other one has run again.
    """

    reason: str
    outdates: bool = False


class Assignment(NamedTuple):
    """A line of the form `name = value`, or a part of another line in this form.

    Attributes:
        text: What to show in place of the source code of the value.
        is_plain: Whether it is a fan-out whose loops and values are all evaluated on nodes, as plain Python.
        key_variables: For the fan-out that computes the values of a dict: the names that the keys use.
    """

    statement: ast.Assign
    text: str = ""
    is_plain: bool = False
    key_variables: frozenset[str] | None = None


class Line:
    """A line of a text: a step, or a fan-out, which is several calls of one function.

    Args:
        source: The text.
        kinds: All names that the text defines.
        free_names: Receives the names that the line uses from the notebook.
        steps: The step that each name means. None: the step of that name.

    Attributes:
        name: The name of the step or fan-out. Like all other attributes, it is set by `read`.
        statement: The line. Its syntax tree is modified.
        function: The name of the function.
        text: The source code of the call or expression.
        is_expression: Whether its first argument is a function that evaluates the text.
        is_group: Whether it is a fan-out whose number of steps is known before the run.
        code: Evaluates to (args, (kwargs, ...), options), where options are fields of Step. For a group, to an iterator
            of (values of the loop variables, call).
        expression: The syntax tree of `code`.
        body: The statements, if it is a single step that calls `run_block`.
        items: For a fan-out over a result: code that evaluates to a function that returns the list of items, and its
            arguments. The name of another fan-out if this is the list. Then `code` evaluates to the call for one item.
        loops: The loops and conditions of a fan-out over a result.
        variables: The loop variables of a fan-out.
        key_variables: See `Assignment`.
        options: The expression of each option, by the field of Step.
        written: How the line names each of these options, such as `timeout(s)` or `backoff=`.
        uses: The steps and fan-outs that it refers to, by their names in the line.
        after: The steps and fan-outs that it only waits for.
        waits: Why it does.
        in_turn: Whether each step of a fan-out waits for the one before.
        group: See `Use.group`. None: it is none of the user's statements.
        always_runs: Whether it stays out of the cache, unless it has that option.
        inner_steps: How many expressions with results its arguments contain.
        whole: The line that takes the place of a fan-out with too many items, which it finds in `ITEMS`.
        local_calls: The calls of named functions inside arguments, which run in the notebook.
        whole_arguments: The calls that are a whole argument of a single step, so that a reference can replace them.
    """

    statement: ast.Assign | ast.Expr
    function: FunctionName
    code: CodeType
    expression: ast.expr

    def __init__(
        self,
        source: Source,
        kinds: Mapping[str, Kind],
        free_names: set[str],
        steps: Mapping[str, StepName] | None = None,
    ) -> None:
        self._source, self._free_names, self._steps = source, free_names, steps
        self._kinds = ChainMap[str, Kind]({}, kinds)  # type: ignore[arg-type]  # only the first mapping is modified
        self._file = FILENAME
        self.name = StepName("")
        self.text = self.loops = ""
        self.is_group = self._is_plain = self._is_unpacking = False
        self.inner_steps = 0
        self.body: list[ast.stmt] = []
        self.group: int | None = None
        self.whole: Line | None = None
        self.key_variables: frozenset[str] | None = None
        self.items: CodeType | StepName | None = None
        self.variables: dict[str, None] = {}
        self.options: dict[str, ast.expr] = {}
        self.written: dict[str, str] = {}
        self.uses: dict[str, StepName] = {}
        self.after: list[StepName] = []
        self.waits: tuple[Wait, ...] = ()
        self.always_runs = self.is_expression = self.in_turn = False
        self.local_calls: list[ast.Call] = []
        self.whole_arguments: list[ast.Call] = []

    def read(self, name: StepName, assignment: Assignment, kind: Kind) -> Self:
        """Parse an assignment.

        Raises:
            NotationError: If its options are invalid.
            PlainPython: If it is no line of the notation.
        """
        statement, text, self._is_plain, self.key_variables = assignment
        self.name, self.statement = name, statement
        self._file = _LINE_FILE % zlib.crc32(self._source.only(statement).encode())
        value = statement.value
        self.is_group = kind == "group"
        if kind == "step" or not isinstance(value, ast.ListComp):
            self.function, expression = self._call(value)
        elif self.is_group:
            self.function, expression = self._fan_out(value)
        else:
            self.function, expression = self._fan_out_over_result(value)
        self.compile(expression)
        self.text = text or self.text
        return self

    def compile(self, expression: ast.expr) -> None:
        """Set `expression` and `code`."""
        self.expression, self.code = expression, self._compiled(expression)

    def read_returned(self, statement: ast.Expr, nodes: list[ast.expr]) -> Self:
        """Parse the last line, which names the results to return. Then `code` evaluates to a list of them."""
        self.statement = statement
        self.code = self._compiled(ast.List([self._part(node) for node in nodes], ast.Load()))
        return self

    def _compiled(self, expression: ast.expr) -> CodeType:
        whole = ast.fix_missing_locations(ast.Expression(expression))
        return compile(whole, self._file, "eval", dont_inherit=True)

    # --- calls, resources and options ---

    def _call(self, value: ast.expr) -> tuple[FunctionName, ast.expr]:
        call, followers = (value, []) if self._is_plain else self._split(value)
        self.text = self._source.segment(call)
        kwargs: list[ast.expr] = []
        if isinstance(call, ast.Call) and not self._is_plain and not self._is_method(call):
            function = self._function_name(call.func)
            args = [self._argument(arg) for arg in call.args]
            for i, keyword in enumerate(call.keywords):
                if keyword.arg and any(keyword.arg == earlier.arg for earlier in call.keywords[:i]):
                    self._refuse(keyword.value, f"the argument {keyword.arg!r} is given twice")
            kwargs = [self._keyword(keyword) for keyword in call.keywords]
        else:
            function, args = SENT_FUNCTION, self._as_function(call)
            self.is_expression = True
        for op, right in followers:
            if isinstance(op, ast.BitOr):
                self._read_option(right)
            elif "resources" in self.options:
                self._refuse(right, 'only one @ is allowed. Combine the resources: @ ("a", "b")')
            else:
                self.options["resources"] = self._known_before(right)
                self.written["resources"] = "@"
        options = ast.Dict([ast.Constant(field) for field in self.options], list(self.options.values()))
        parts: list[ast.expr] = [ast.Tuple(args, ast.Load()), ast.Tuple(kwargs, ast.Load()), options]
        return function, ast.copy_location(ast.Tuple(parts, ast.Load()), call)

    def _split(self, value: ast.expr) -> tuple[ast.expr, list[tuple[ast.operator, ast.expr]]]:
        """Return the call or expression, and the operators for options that follow it with their right operands."""
        followers = []
        call = value
        while isinstance(call, ast.BinOp):
            followers.append((call.op, call.right))
            call = call.left
        only_options = all(isinstance(op, (ast.MatMult, ast.BitOr)) for op, _ in followers)
        first, selects = call, False
        while isinstance(first, (ast.Attribute, ast.Subscript, ast.Compare)):
            selects = selects or not isinstance(first, ast.Attribute)
            first = first.left if isinstance(first, ast.Compare) else first.value
        if isinstance(first, ast.Call):
            # `table.describe().T` is an expression, but `table.describe()` can be the name of a registered function.
            selects = (first is not call and isinstance(first.func, ast.Attribute)) or self._is_method(first)
        if selects:
            return self._split_expression(value)
        if not (isinstance(call, ast.Call) and only_options) and self._has_result(value):
            return self._split_expression(value)
        if not isinstance(call, ast.Call):
            raise PlainPython
        if (resource := _unquoted(followers[::-1])) and resource[1:].partition("-")[0] not in self._source.variables:
            self._refuse(value, f"the name of a resource is a string. Write @ {resource}")
        if not only_options:
            if any(isinstance(op, ast.MatMult) and are_strings(right) for op, right in followers):
                self._refuse(
                    value, "only @ and | can follow the call. Put expressions with other operators in parentheses"
                )
            raise PlainPython
        return call, followers[::-1]

    def _split_expression(self, value: ast.expr) -> tuple[ast.expr, list[tuple[ast.operator, ast.expr]]]:
        """Same as `_split` for an expression with results, in which @ and | can also be operators of the results."""
        followers: list[tuple[ast.operator, ast.expr]] = []
        while isinstance(value, ast.BinOp) and _option_call(value) is not None:
            followers.append((value.op, value.right))
            value = value.left
        if isinstance(value, ast.BinOp) and isinstance(value.op, ast.MatMult) and are_strings(value.right):
            followers.append((value.op, value.right))
            value = value.left
        for part in ast.walk(value):
            if isinstance(part, ast.BinOp) and isinstance(part.op, ast.MatMult) and are_strings(part.right):
                resources = self._source.segment(part.right)
                self._refuse(part, f"@ binds tighter than other operators. Write name = (expression) @ {resources}")
        if isinstance(value, ast.Name | ast.GeneratorExp):
            raise PlainPython
        return value, followers[::-1]

    def _function_name(self, func: ast.expr) -> FunctionName:
        root = root_of(func)
        assert isinstance(root, ast.Name)  # Otherwise, it is a method.
        if self._kinds.get(root.id) == "value":
            raise PlainPython
        return FunctionName(ast.unparse(func))

    def _is_method(self, call: ast.Call) -> bool:
        """Whether it calls the method of a value, such as `rows.head()` or `Model().fit(x)`, not a function by name."""
        root = root_of(call.func)
        if not isinstance(root, ast.Name):
            return True
        kind = self._kinds.get(root.id)
        # A step may have the name of its function.
        return kind in ("member", "mixed") or (kind is not None and root is not call.func)

    def _read_option(self, option: ast.expr) -> None:
        if isinstance(option, ast.BinOp) and isinstance(option.op, ast.MatMult):
            resources, option_text = (self._source.segment(node) for node in (option.right, option.left))
            self._refuse(option, f"@ binds tighter than |. Write the resources first: @ {resources} | {option_text}")
        if not isinstance(option, ast.Call) or not isinstance(option.func, ast.Name):
            self._refuse(option, f"expected an option after |: {signatures()}")
        word = option.func.id
        name = option_name(word)
        if name is None:
            self._refuse(option.func, f"there is no option {word!r}. {hint_in_cell(word)}")
        known = STEP_OPTIONS[name]
        field = known.value.field
        if field in self.options:
            self._refuse(option, f"the option {word!r} is given twice")
        if not _fits(known, option):
            self._refuse(option, f"expected {f'{name}() or ' if known.is_switch else ''}{signature(name)}")
        values = option.args
        if word in self._source.functions:
            self._refuse(option, f"{word!r} is an option, and also a function of yours. Rename that function")
        self.options[field] = self._known_before(values[0]) if values else ast.copy_location(ast.Constant(True), option)
        self.written[field] = f"{word}({known.value.placeholder})"
        for keyword in option.keywords:
            value = known.keyword(keyword.arg)
            assert value is not None  # It fits.
            self.options[value.field] = self._known_before(keyword.value)
            self.written[value.field] = f"{keyword.arg}="

    # --- a fan-out ---

    def _fan_out(self, fan_out: ast.ListComp) -> tuple[FunctionName, ast.expr]:
        """Return an expression that generates the calls lazily, so that an infinite fan-out can be stopped."""
        variables = self.variables
        for generator in fan_out.generators:
            kind = self._read_iterable(generator)
            names = self._loop_variables(generator.target)
            self._kinds.update(dict.fromkeys(names, kind))
            variables.update(dict.fromkeys(names))
            if any(self._kinds.get(name.id) == "group" for test in generator.ifs for name in free_names(test)):
                raise PlainPython
            generator.ifs = [self._known_before(test) for test in generator.ifs]
        function, call = self._call(fan_out.elt)
        # A lambda around the call gives each member its own variables. Otherwise, lambdas in the arguments would all
        # use the values of the last member.
        values: list[ast.expr] = [ast.Name(name, ast.Load()) for name in variables]
        made = ast.copy_location(ast.Call(_function(variables, call), values, []), call)
        element = ast.copy_location(ast.Tuple([ast.Tuple(values, ast.Load()), made], ast.Load()), call)
        return function, ast.copy_location(ast.GeneratorExp(element, fan_out.generators), fan_out)

    def _read_iterable(self, generator: ast.comprehension) -> Kind:
        iterable = generator.iter
        used = [name for name in free_names(iterable) if self._kinds.get(name.id, "value") != "value"]
        if not used:
            self._known_before(iterable)
            return "value"
        for name in used:
            self._use(name)
        if not isinstance(iterable, ast.Name):
            return "mixed"  # Such as zip(scores, names).
        if not isinstance(generator.target, ast.Name):
            raise PlainPython
        return "member"

    def _fan_out_over_result(self, fan_out: ast.ListComp) -> tuple[FunctionName, ast.expr]:
        """Return an expression for the call with one item of the result."""
        first = fan_out.generators[0]
        self.loops = " ".join(ast.unparse(loop).strip() for loop in fan_out.generators)
        variables = dict.fromkeys(name for loop in fan_out.generators for name in self._loop_variables(loop.target))
        whole = len(fan_out.generators) == 1 and isinstance(first.target, ast.Name) and not first.ifs
        if whole and isinstance(first.iter, ast.Name) and self._kinds.get(first.iter.id) == "list":
            self._use(first.iter)
            self.items = self.uses[first.iter.id]
        else:
            names: list[ast.expr] = [ast.Name(name, ast.Load()) for name in variables]
            item = names[0] if len(names) == 1 else ast.Tuple(names, ast.Load())
            values = self._as_function(ast.copy_location(ast.GeneratorExp(item, fan_out.generators), fan_out))
            _list_items(cast("ast.Lambda", values[0]), MAX_STEPS + 1 if self.whole is None else None)
            self.items = self._compiled(ast.copy_location(ast.Tuple(values, ast.Load()), fan_out))
        self._kinds.update(dict.fromkeys(variables, "member"))
        function, call = self._call(fan_out.elt)
        self._refuse_single_call(fan_out.elt)
        self.variables = variables
        item = ast.Starred(ast.Name(ITEM, ast.Load()), ast.Load())
        return function, ast.copy_location(ast.Call(_function(variables, call), [item], []), call)

    def _refuse_single_call(self, item: ast.expr) -> None:
        """Leave an item to Python if a call in an argument may give another value each time. It would run once."""
        for call in self.local_calls:
            name = ast.unparse(call.func)
            is_own = name.isidentifier() and not name[0].isupper() and not hasattr(builtins, name)
            if not (is_own or _DRAWS.search(name)):
                continue
            root = root_of(getattr(without_options(item), "func", item))
            if not isinstance(root, ast.Name) or self._source.is_known(root.id):
                raise PlainPython
            self._refuse(
                call,
                f"{self._source.segment(call)} would run once for all items, because these are not known before the "
                "run. Give the call its own line, or move it into the function",
            )

    def _loop_variables(self, target: ast.expr) -> list[str]:
        nodes = list(ast.walk(target))
        if any(isinstance(node, (ast.Attribute, ast.Subscript)) for node in nodes):
            raise PlainPython
        return [node.id for node in nodes if isinstance(node, ast.Name)]

    # --- arguments ---

    def _argument(self, node: ast.expr) -> ast.expr:
        """Return the expression for an argument, with references in lists, tuples, sets and dicts replaced."""
        match node:
            case ast.Constant():
                pass
            case ast.Starred():
                node.value = self._unpacked(node.value)
            case ast.List() | ast.Tuple() | ast.Set():
                node.elts = [self._argument(item) for item in node.elts]
            case ast.Dict():
                node.values = [
                    self._argument(value) if key else self._unpacked(value)
                    for key, value in zip(node.keys, node.values, strict=True)
                ]
                for key in filter(None, node.keys):
                    self._note_calls(key)
                    self._note_plain(key)
            case _ if self._is_reference(node):
                return self._reference(node) if _has_constant_keys(node) else self._part_or_step(node)
            case ast.Subscript(value=ast.Name() as value, slice=key) if _is_text(key):
                item = ast.copy_location(ast.Subscript(_with_items(value, [key]), key, ast.Load()), node)
                return self._evaluated_once(node, item)
            case _ if self._has_result(node):
                return self._inner_step(node)
            case _ if (step := self._placed_step(node)) is not None:
                return step
            case _:
                self._note_names(node)
                self._note_calls(node)
                is_of_fan_out = self.is_group or self.items is not None
                if isinstance(node, ast.Call) and not (is_of_fan_out or self._is_unpacking):
                    self.whole_arguments.append(node)
                return self._evaluated_once(node, _noted(node))
        return node

    def _evaluated_once(self, node: ast.expr, code: ast.expr) -> ast.expr:
        """Return code that evaluates an argument once for all steps of a fan-out, if it does not depend on the loops.

        Arguments with calls are evaluated for each step, because they may differ, such as those with `random()`.
        """
        if isinstance(node, (ast.Name, ast.Constant)) or not self.variables:
            return code
        changing = (ast.Call, ast.GeneratorExp, ast.Lambda)
        if any(isinstance(part, changing) for part in ast.walk(node)) or self._kinds.keys() & {
            name.id for name in free_names(node)
        }:
            return code
        place = ast.Constant(f"{node.lineno}:{node.col_offset}")
        return ast.copy_location(ast.Call(ast.Name(ONCE, ast.Load()), [place, _function((), code)], []), node)

    def _placed_step(self, node: ast.expr) -> ast.expr | None:
        """Return the expression for an argument that calls a placed function. None: the notebook evaluates it."""
        is_placed = self._source.is_placed
        if is_placed is None or self._is_unpacking:
            return None
        if any(isinstance(part, ast.NamedExpr) for part in ast.walk(node)):
            return None
        outer = {id(name) for name in free_names(node) if name.id not in self._kinds}
        called = [each for each in called_in(node) if id(root_of(each)) in outer]
        placed = {each for each in called if is_placed(ast.unparse(each))}
        if not placed or (parts := parts_for_notebook(node, placed)) is None:
            return None
        in_parts = {inner for part in parts for inner in ast.walk(part)}
        needs_notebook = self._source.needs_notebook
        if needs_notebook and any(needs_notebook(ast.unparse(each)) for each in called if each not in in_parts):
            return None
        if isinstance(node, ast.Call) and not self._is_method(node) and not consumes_map(node):
            here: ast.expr = _function((), copied_tree(node.func))
            text, *args = (inner := cast("ast.Call", self._inner_step(node))).args
            keywords = inner.keywords
        else:
            here, text, keywords = ast.Constant(None), ast.Constant(self._source.segment(node)), []
            self.inner_steps += 1
            names = {f"__part_{position}__": part for position, part in enumerate(parts)}
            body = copied_tree(
                node, {part: ast.copy_location(ast.Name(name, ast.Load()), part) for name, part in names.items()}
            )
            if isinstance(body, ast.GeneratorExp):  # A generator cannot be sent to the node of the call.
                body = ast.copy_location(ast.ListComp(body.elt, body.generators), body)
            used = {use.id: use for use in free_names(body) if use.id not in names}
            args = [_function([*used, *names], body), *map(self._argument, [*copied_tree([*used.values()]), *parts])]
        return ast.copy_location(ast.Call(ast.Name(PLACED_STEP, ast.Load()), [here, text, *args], keywords), node)

    def _inner_step(self, node: ast.expr) -> ast.expr:
        """Return the expression for a part of an argument that uses results, and is therefore a step of its own."""
        self.inner_steps += 1
        keywords: list[ast.keyword] = []
        if isinstance(node, ast.GeneratorExp):  # A generator cannot be sent to the node of the call.
            node = ast.copy_location(ast.ListComp(node.elt, node.generators), node)
        text: ast.expr = ast.Constant(self._source.segment(node))
        if isinstance(node, ast.Call) and not self._is_method(node):
            args = [ast.Constant(self._function_name(node.func)), *map(self._argument, node.args)]
            for keyword in node.keywords:
                value = self._argument(keyword.value) if keyword.arg else self._unpacked(keyword.value)
                keywords.append(ast.keyword(keyword.arg, value))
        else:
            args = self._as_function(node)
        return ast.copy_location(ast.Call(ast.Name(INNER_STEP, ast.Load()), [text, *args], keywords), node)

    def _part_or_step(self, node: ast.expr) -> ast.expr:
        """Return the expression for a part of a result such as `table[key]`, which is a step if the key is a list."""
        self.inner_steps += 1
        text, values = ast.Constant(self._source.segment(node)), self._as_function(copied_tree(node))
        reference = _function((), self._reference(node))
        return ast.copy_location(ast.Call(ast.Name(PART, ast.Load()), [text, reference, *values], []), node)

    def _as_function(self, node: ast.expr) -> list[ast.expr]:
        """Return a function that evaluates an expression on a node, and its arguments: all names in the expression."""
        self._note_names(node)
        keys = {
            id(part.value): part.slice
            for part in ast.walk(node)
            if isinstance(part, ast.Subscript) and _is_text(part.slice)
        }
        names: dict[str, list[ast.Name]] = {}
        for use in free_names(node):
            names.setdefault(use.id, []).append(use)
        values: list[ast.expr] = []
        for name, uses in names.items():
            value = ast.copy_location(ast.Name(name, ast.Load()), uses[0])
            if self._is_reference(value):
                values.append(self._reference(value))
            elif name not in self._kinds and all(id(use) in keys for use in uses):
                values.append(_with_items(value, [keys[id(use)] for use in uses]))
            else:
                values.append(value)
        return [_function(names, node), *values]

    def _note_names(self, node: ast.expr) -> None:
        for name in free_names(node):
            if name.id not in self._kinds:
                self._free_names.add(name.id)

    def _note_calls(self, argument: ast.expr) -> None:
        """Note the calls that run when an argument is evaluated. This excludes calls inside lambdas."""
        outer = {id(name) for name in free_names(argument) if name.id not in self._kinds}
        todo: list[ast.AST] = [argument] if outer else []
        while todo:
            node = todo.pop()
            if isinstance(node, ast.Call) and id(root_of(node.func)) in outer:
                self.local_calls.append(node)
            if not isinstance(node, ast.Lambda):
                todo += reversed(list(ast.iter_child_nodes(node)))

    def _keyword(self, keyword: ast.keyword) -> ast.expr:
        key = None if keyword.arg is None else ast.Constant(keyword.arg)
        value = self._argument(keyword.value) if key else self._unpacked(keyword.value)
        return ast.copy_location(ast.Dict([key], [value]), keyword)

    def _unpacked(self, node: ast.expr) -> ast.expr:
        """Return the expression for an argument after * or **."""
        whole = isinstance(node, ast.Name) and self._kinds.get(node.id) in ("group", "mixed")
        if not (whole or isinstance(node, (ast.List, ast.Tuple, ast.Set, ast.Dict))):
            self._note_plain(node)
        # The notebook must know the length, so this cannot be a step.
        was_unpacking, self._is_unpacking = self._is_unpacking, True
        argument = self._argument(node)
        self._is_unpacking = was_unpacking
        return argument

    # --- references ---

    def _has_result(self, node: ast.expr) -> bool:
        """Whether an expression uses the result of a step."""
        return any(self._kinds.get(name.id, "value") != "value" for name in free_names(node))

    def _is_reference(self, node: ast.expr) -> bool:
        """Whether the expression is a step or a part of its result, such as `a.b[0]`."""
        is_name = isinstance(node, ast.Name)
        while isinstance(node, (ast.Attribute, ast.Subscript)):
            if isinstance(node, ast.Subscript) and (isinstance(node.slice, ast.Slice) or self._has_result(node.slice)):
                return False
            node = node.value
        kind = self._kinds.get(node.id, "value") if isinstance(node, ast.Name) else "value"
        return kind != "value" and (is_name or kind != "mixed")

    def _reference(self, node: ast.expr) -> ast.expr:
        """Return the expression for a reference: a new list for a whole fan-out, and `.attr(name)` for a field."""
        if isinstance(node, ast.Name) and self._kinds[node.id] == "group":
            self._use(node)
            return ast.copy_location(ast.List([ast.Starred(node, ast.Load())], ast.Load()), node)
        return self._part(node)

    def _part(self, node: ast.expr) -> ast.expr:
        match node:
            case ast.Name():
                self._use(node)
            case ast.Subscript():
                node.value = self._part(node.value)
                self._known_before(node.slice)
            case ast.Attribute(value=ast.Name(id=name)) if self._kinds[name] == "group":
                raise PlainPython
            case ast.Attribute():
                field = ast.Attribute(self._part(node.value), "attr", ast.Load())
                return ast.copy_location(ast.Call(field, [ast.Constant(node.attr)], []), node)
        return node

    def _use(self, node: ast.Name) -> None:
        if self._kinds[node.id] in ("member", "mixed"):
            return
        step = (self._steps or {}).get(node.id, StepName(node.id))
        if step == self.name:
            raise PlainPython
        self.uses[node.id] = step

    def _known_before(self, node: ast.expr) -> ast.expr:
        """Return the expression for a value that must not depend on results."""
        mixed = [name for name in free_names(node) if self._kinds.get(name.id) == "mixed"]
        if not mixed:
            for name in free_names(node):
                if self._kinds.get(name.id, "value") != "value":
                    self._refuse(node, f"{_NO_VALUE.format(name=name.id)}, but this value is needed earlier")
            self._note_names(node)
            return node
        text = ast.Constant(self._source.segment(node))
        return ast.copy_location(ast.Call(ast.Name(KNOWN, ast.Load()), [text, *self._as_function(node)], []), node)

    def _note_plain(self, node: ast.expr) -> None:
        """Note the names in an expression in whose place a reference cannot stand."""
        if self._has_result(node):
            raise PlainPython
        self._note_names(node)

    def _refuse(self, node: ast.expr, message: str) -> NoReturn:
        raise self._source.error(node, message, step=self.name or None)


def _unquoted(followers: list[tuple[ast.operator, ast.expr]]) -> str | None:
    """Return a resource in quotation marks if they are missing. Python parses `@ csv-parser` as a difference."""
    found = list(itertools.takewhile(lambda follower: not isinstance(follower[0], ast.BitOr), followers))
    names = [right.id for _, right in found if isinstance(right, ast.Name)]
    differs = [type(op) for op, _ in found] == [ast.MatMult, *[ast.Sub] * (len(found) - 1)]
    return f'"{"-".join(names)}"' if differs and len(names) == len(found) > 1 else None


def _is_own_function(value: object) -> bool:
    """Whether a value is a function or class of the user, unlike `functools.cache` or `random.seed`."""
    return isinstance(value, FunctionType | type) and not is_library(value.__module__)


def _option_call(value: ast.BinOp) -> ast.Call | None:
    """Return the right operand if it looks like an option, such as `| retries(2)`."""
    match value:
        case ast.BinOp(op=ast.BitOr(), right=ast.Call(func=ast.Name(id=name)) as call) if option_name(name):
            return call
    return None


def without_options(value: ast.expr) -> ast.expr:
    """Return a call or expression without what looks like its resources and options."""
    while isinstance(value, ast.BinOp) and _option_call(value) is not None:
        value = value.left
    if isinstance(value, ast.BinOp) and isinstance(value.op, ast.MatMult) and are_strings(value.right):
        return value.left
    return value


def _fits(option: StepOption, call: ast.Call) -> bool:
    """Whether a call has the arguments of an option."""
    values = call.args
    keywords = {option.keyword(keyword.arg) for keyword in call.keywords}
    is_number = len(values) == 1 and isinstance(values[0], ast.Constant) and type(values[0].value) in (int, float)
    return (
        (len(values) <= 1 and not is_number if option.is_switch else len(values) == 1)
        and not any(isinstance(value, ast.Starred) for value in values)
        and len(keywords) == len(call.keywords)
        and None not in keywords
    )


def are_strings(node: ast.expr) -> bool:
    """Whether the node consists of literal strings, as the resources of a step that is an expression must.

    Of a dict, only the keys must: no matrix is multiplied with one.
    """
    if isinstance(node, ast.Dict):
        return bool(node.keys) and all(key is not None and _is_text(key) for key in node.keys)
    items = node.elts if isinstance(node, (ast.Tuple, ast.List, ast.Set)) else [node]
    return all(isinstance(item, ast.Constant) and isinstance(item.value, str) for item in items)


def _is_text(node: ast.expr) -> bool:
    return isinstance(node, ast.Constant) and isinstance(node.value, str)


def _has_constant_keys(node: ast.expr) -> bool:
    """Whether a part of a result is certainly a reference: all keys are strings or integers."""
    while isinstance(node, (ast.Attribute, ast.Subscript)):
        if isinstance(node, ast.Subscript) and type(getattr(node.slice, "value", None)) not in (str, int):
            return False
        node = node.value
    return True


def _list_items(function: ast.Lambda, most: int | None) -> None:
    """Let a function that returns a generator return a list instead, in which each item has the state of its turn.

    The code uses no variable, because it runs on a node, and the notebook can redefine names such as `list`.
    """
    listed: ast.expr = ast.Call(ast.Name("__import__", ast.Load()), [ast.Constant(_LISTING)], [])
    for name in (*_LISTING.split(".")[1:], "listed"):
        listed = ast.Attribute(listed, name, ast.Load())
    function.body = ast.copy_location(ast.Call(listed, [function.body, ast.Constant(most)], []), function.body)


def _noted(argument: ast.expr) -> ast.expr:
    """Return code that evaluates an argument, and keeps its value if evaluating it again could make a difference."""
    if not any(isinstance(part, ast.Call) for part in ast.walk(argument)):
        return argument
    span = ast.Constant(cast("Any", span_of(argument)))
    return ast.copy_location(ast.Call(ast.Name(EARLY, ast.Load()), [span, argument], []), argument)


def _with_items(variable: ast.Name, keys: list[ast.expr]) -> ast.expr:
    return ast.copy_location(ast.Call(ast.Name(WITH_ITEMS, ast.Load()), [variable, *keys], []), variable)


def _function(parameters: Iterable[str], body: ast.expr) -> ast.Lambda:
    arguments = ast.arguments([], [ast.arg(name) for name in parameters], None, [], [], None, [])
    return ast.copy_location(ast.Lambda(arguments, body), body)


def show_source(function: Any) -> None:
    """Let tracebacks in this process show the source code of a function, if it evaluates an expression."""
    code, text = getattr(function, "__code__", None), getattr(function, "__doc__", None)
    if code is not None and is_expression(code) and text and code.co_filename not in linecache.cache:
        # Without a modification time, linecache does not look for a file.
        lines = [f"{line}\n" for line in text.split("\n")]
        linecache.cache[code.co_filename] = (len(text), None, lines, code.co_filename)


def loops_over_result(fan_out: ast.ListComp, kinds: Mapping[str, Kind]) -> bool:
    """Whether the number of steps of a fan-out depends on a result, so that it is only known during the run.

    Args:
        kinds: The kind of each step and fan-out.
    """
    known: dict[str, Kind] = {**kinds}
    for loop in fan_out.generators:
        used = [known.get(name.id, "value") for name in free_names(loop.iter)]
        if "step" in used or "list" in used or "member" in used or _is_item_of_group(loop.iter, known):
            return True
        kind: Kind = "value" if "group" not in used else "member" if isinstance(loop.iter, ast.Name) else "mixed"
        known.update({node.id: kind for node in ast.walk(loop.target) if isinstance(node, ast.Name)})
        if any(known.get(name.id) in ("step", "list", "member") for test in loop.ifs for name in free_names(test)):
            return True
    return False


def _is_item_of_group(node: ast.expr, kinds: Mapping[str, Kind]) -> bool:
    """Whether an expression is the result of one step of a fan-out or a part of it, such as `scores[0]["top"]`."""
    first = None
    while isinstance(node, (ast.Attribute, ast.Subscript)):
        first, node = node, node.value
    is_item = isinstance(first, ast.Subscript) and not isinstance(first.slice, ast.Slice)
    return is_item and isinstance(node, ast.Name) and kinds.get(node.id) == "group"


def only_selects(value: ast.expr, steps: Collection[str]) -> bool:
    """Whether a list only selects items of results, such as `[part for _, part in groups]`, so that it is one step."""
    if not isinstance(value, ast.ListComp) or not isinstance(value.elt, ast.Name):
        return False
    targets = {node.id for loop in value.generators for node in ast.walk(loop.target) if isinstance(node, ast.Name)}
    return value.elt.id in targets and any(name.id in steps for name in free_names(value))
