"""A cell as IPython reads it, and the execution of its statements on the variables of the notebook."""

from __future__ import annotations

import ast
from collections.abc import Sequence
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab.cells.reading.scopes import assigned_names
from mpreg_lab.notebook.parallel.magic import dedented
from mpreg_lab.notebook.parallel.statements import read_statements, with_first_line
from mpreg_lab.view.summaries.statements import Statement

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

_MAGIC = "# %%mpreg_workflow"
"""The first line in tracebacks. It is a comment, because they parse the cell."""


class CellText(NamedTuple):
    """The statements of a cell. All its executions share them.

    Attributes:
        text: The cell with an empty line in place of the magic.
        file: The name under which tracebacks and debuggers find it.
        interactivity: Which values it shows, as in IPython's `ast_node_interactivity`.
    """

    text: str
    file: str
    nodes: Sequence[ast.stmt]
    statements: Sequence[Statement]
    interactivity: str

    @property
    def variables(self) -> list[str]:
        """The variables that it may assign or change."""
        return list(dict.fromkeys(name for position in range(len(self.nodes)) for name in self.variables_of(position)))

    def variables_of(self, position: int) -> list[str]:
        """Return those of one statement, with its imports and definitions."""
        names = [*assigned_names(self.nodes[position]), *self.statements[position].writes]
        return list(filter(str.isidentifier, names))

    def execute(
        self, shell: InteractiveShell, code: Sequence[ast.stmt], position: int, variables: dict[str, Any]
    ) -> Any:
        """Run the code for the statement at a position. Return the value of the cell if it is the last."""
        __tracebackhide__ = True
        node, is_last = self.nodes[position], position == len(self.nodes) - 1
        namespaces = shell.user_global_ns if variables is shell.user_ns else variables, variables
        compiler: Any = shell.compile
        # These run the user's own cell in their own notebook.
        if is_last and self.interactivity != "none" and isinstance(code[-1], ast.Expr):
            return eval(compiler(ast.Expression(code[-1].value), self.file, "eval"), *namespaces)  # noqa: S307
        if self.interactivity == "all" or (is_last and self.interactivity == "last"):
            exec(compiler(ast.Interactive(list(code)), self.file, "single"), *namespaces)  # noqa: S102
        else:
            exec(compiler(ast.Module(list(code), []), self.file, "exec"), *namespaces)  # noqa: S102
        if is_last and self.interactivity == "last_expr_or_assign":
            match node:
                case ast.Assign([ast.Name(name)]) | ast.AugAssign(ast.Name(name)) | ast.AnnAssign(ast.Name(name)):
                    return variables.get(name)
        return None

    def frames_of(self, error: BaseException) -> TracebackType | None:
        """Return the traceback of an exception from the cell's own frame on. None: it has not passed that."""
        frames = error.__traceback__
        while frames is not None and frames.tb_frame.f_code.co_filename != self.file:
            frames = frames.tb_next
        return frames

    def show_as_in_python(self, shell: InteractiveShell, error: BaseException) -> None:
        """Let IPython show an exception without the frames of the magic."""
        frames = self.frames_of(error)
        if frames is None or hasattr(error, "_render_traceback_"):
            return

        def render() -> Any:
            del vars(error)["_render_traceback_"]  # It would keep the exception from being pickled.
            return shell.InteractiveTB.structured_traceback(type(error), error, frames, tb_offset=0)

        with suppress(TypeError):  # Its class has slots.
            vars(error)["_render_traceback_"] = render


def read_text(shell: InteractiveShell, text: str) -> CellText:
    """Read a cell that has an empty line in place of its magic. Raises SyntaxError if IPython cannot run it."""
    typed = with_first_line("".join(dedented(text.splitlines(keepends=True))), _MAGIC)
    source: str = shell.transform_cell(typed)  # type: ignore[no-untyped-call]  # IPython has no hints here
    file = shell.compile.cache(source, _number_of_cell(shell), raw_code=typed)
    tree = shell.transform_ast(shell.compile.ast_parse(source, filename=file))  # type: ignore[no-untyped-call]
    statements = read_statements(tree.body, with_first_line(source.removeprefix(_MAGIC), "pass"), shell.user_ns)
    return CellText(text, file, tree.body, statements, shell.ast_node_interactivity)


def text_of(shell: InteractiveShell, text: str, nodes: Sequence[ast.stmt]) -> CellText:
    """Return the text of a cell with given statements. Only its translation can tell options from operators."""
    typed = with_first_line(text, _MAGIC)
    file = shell.compile.cache(typed, _number_of_cell(shell), raw_code=typed)
    return CellText(
        text,
        file,
        nodes,
        read_statements(nodes, with_first_line(text, "pass"), shell.user_ns),
        shell.ast_node_interactivity,
    )


def _number_of_cell(shell: InteractiveShell) -> int:
    """Since version 9, IPython counts a cell before it runs."""
    result = shell.displayhook.exec_result
    return (result and result.execution_count) or shell.execution_count
