"""Runs a program in a kernel, and reduces what it does to facts that do not depend on timing."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

import networkx as nx

from tests.gate.kernels import Kernel, KernelError, Output, Way
from tests.gate.programs import RESTART, Cell, Program

FAILED_VIEW = "The view of this run failed"
_UNSTEADY = {
    r'src="data:[^"]*"': 'src=""',
    r'(<span class="mpreg-timing")[^>]*>[^<]*</span>': r"\1></span>",
    r"(?:/[\w.-]+)*/ipykernel_\d+/\d+\.py": "<cell>",
    r"(?:/[\w.-]+)+/(\w+\.py):\d+": r"\1",
    r"(?<=<summary>Traceback</summary>)<pre.*?</pre>": "",
    r"In ?\[\d+\]": "In[1]",
    r"(127\.0\.0\.1:)\d+": r"\1<port>",
    r" at 0x[0-9a-fA-F]+": "",
    r"\b[12]\d{9}\.\d+": "<time>",
    # Cells print these three if something is slow.
    r"(?m)^line \d+ (is one step, so its items|has slow calls that are no stages).*\n": "",
    r"(?m)^The arguments took .*\n(line \d+: .* ran here, .*\n(    .*\n)*)*": "",
    r"(?m)^line \d+: .* ran here, in the notebook.*\n(    .*\n)*": "",
    r"has run \d+ of its items": "has run some of its items",
}
"""What differs between two runs of a cell, and its replacement."""
_BACK_IN_ORDER = re.compile(r"(?m)^line \d.*the loop runs in order, because .*\n")
"""Timing decides whether a loop of a cell in order has tried the nodes."""


@dataclass
class Seen:
    """What one cell has done.

    Attributes:
        error: The type of its exception, and `error_text` its message.
        printed: Its standard output and, unless its lines are steps, the values that it shows.
        messages: Its standard error.
        outputs: What a notebook saves of a workflow cell.
        variables: Descriptions of all variables after it. Without `--assign`, these include the results of its run.
        files: The same for the files in the folder of the program.
        steps: Those of its run: see `probe`.
        is_in_order: Whether the notebook has run it in order.
    """

    error: str = ""
    error_text: str = ""
    printed: str = ""
    messages: str = ""
    outputs: list[Output] = field(default_factory=list)
    variables: dict[str, str] = field(default_factory=dict)
    files: dict[str, str] = field(default_factory=dict)
    steps: list[dict[str, Any]] = field(default_factory=list)
    is_in_order: bool = False

    @property
    def lines(self) -> list[str]:
        """What a notebook shows of `printed`, without empty lines. A progress line can leave one."""
        lines = [line.rstrip().rpartition("\r")[2] for line in self.printed.split("\n")]
        return [line for line in lines if line]

    @property
    def message_kinds(self) -> set[str]:
        """The categories of its warnings, or `message` for other text."""
        return set(re.findall(r"\b(\w*Warning): ", self.messages)) or ({"message"} if self.messages.strip() else set())

    @property
    def is_split(self) -> bool:
        return not self.is_in_order and any(step["is_stage"] for step in self.steps)

    @property
    def has_used_nodes(self) -> bool:
        return any(step["node"] not in (None, "notebook") for step in self.steps)

    @property
    def width(self) -> int:
        """How many of its steps can run at once, by their edges. 0 unless all of them have run as steps."""
        if self.is_in_order or any(step["status"] != "done" for step in self.steps):
            return 0
        graph = nx.DiGraph([(need, step["name"]) for step in self.steps for need in step["needs"]])
        shown = {step["name"] for step in self.steps if not step["is_helper"]}
        graph.add_nodes_from(shown)
        # By Dilworth's theorem, that is the least number of chains that contain all steps.
        order = nx.Graph([((0, name), (1, later)) for name in shown for later in nx.descendants(graph, name) & shown])
        matching = nx.bipartite.maximum_matching(order, top_nodes=[node for node in order if node[0] == 0])
        return len(shown) - len(matching) // 2

    @property
    def hits(self) -> dict[str, bool]:
        """For each step, whether the cache had its result. For a loop, the cache must have its stages too."""
        ended = [step for step in self.steps if step["status"] in ("cached", "done") and not step["is_helper"]]
        computed = {step["name"].rpartition("[")[0] for step in ended if step["status"] == "done"}
        hits = {}
        for step in ended:
            # The stages of a comprehension do not count: without them, the notebook evaluates it each time.
            stages = step["stages"] if step["name"].startswith("(for ") else []
            hits[step["name"]] = step["status"] == "cached" and computed.isdisjoint(stages)
        return hits


def run_program(program: Program, kernel: Kernel) -> list[Seen | None]:
    """Return what each cell has done. None stands for a cell that this kind of kernel leaves out."""
    seen: list[Seen | None] = []
    needs_own_kernel = program.is_alone
    # Earlier programs can leave settings that count in cache keys, and that a job or a new kernel lacks.
    shares_store = "--store" in program.text and kernel.way is not Way.PLAIN
    if needs_own_kernel or shares_store:
        kernel.stop()
    try:
        kernel.begin()
        for cell in program.cells:
            code = cell.plain if kernel.way is Way.PLAIN else cell.code
            if code == RESTART:
                kernel.restart()
                needs_own_kernel |= kernel.way is not Way.PLAIN
                code = program.cells[0].code
            seen.append(None if code is None else _run_cell(cell, code, kernel))
    except KernelError as error:
        needs_own_kernel = True
        seen += [Seen("KernelError", str(error))] * (len(program.cells) - len(seen))
    if needs_own_kernel:
        kernel.stop()
    return seen


def _run_cell(cell: Cell, code: str, kernel: Kernel) -> Seen:
    flags = cell.flags if kernel.way is not Way.PLAIN else None
    outputs = kernel.execute(code)
    if flags is not None and "--detach" in flags:
        # What it has shown depends on how far the run had come.
        outputs = [each for each in outputs + kernel.execute("run.wait();") if each["output_type"] == "error"]
    # Without `--assign`, the run has the variables. A run that has not started has no results to wait for.
    reads_run = flags is not None and not {"--assign", "--dry-run"} & set(flags)
    state = kernel.ask("observe", sorted(words_of(code)) if reads_run else [])
    seen = Seen(**_steady(state, kernel))
    outputs = _steady([_as_printed(output) for output in outputs if not _depends_on_time(output)], kernel)
    for output in outputs:
        if output["output_type"] == "error":
            seen.error, seen.error_text = output["ename"], output["evalue"]
        elif output.get("name") == "stderr":
            seen.messages += _BACK_IN_ORDER.sub("", output["text"]) if seen.is_in_order else output["text"]
        elif output.get("name") == "stdout":
            seen.printed += output["text"]
        elif (flags is None or seen.is_in_order) and not _is_saved_view(output):  # Only slow calls show their run.
            seen.printed += output["data"].get("text/plain", "") + "\n"
    # Tracebacks differ between versions of Python.
    if flags is not None and not (cell.prints_times or cell.is_repeat or seen.error):
        seen.outputs = list(_as_saved(outputs))
    return seen


def words_of(code: str) -> set[str]:
    return set(re.findall(r"[^\W\d]\w*", code))


def _depends_on_time(output: Output) -> bool:
    """Return whether it is a progress line or advice."""
    html = output.get("data", {}).get("text/html", "")
    is_progress = output.get("display_id") is not None and not _is_saved_view(output)
    return is_progress or html.startswith('<div class="mpreg-advice')


def _as_printed(output: Output) -> Output:
    """Return a highlighted warning as a print, which it is without a notebook."""
    data = output.get("data", {})
    if not data.get("text/html", "").startswith('<div class="mpreg-warning'):
        return output
    return {"output_type": "stream", "name": "stdout", "text": data["text/plain"] + "\n"}


def _is_saved_view(output: Output) -> bool:
    return output.get("data", {}).get("text/html", "").startswith('<div class="mpreg-run-static"')


def _steady(value: Any, kernel: Kernel) -> Any:
    if isinstance(value, dict):
        return {key: _steady(item, kernel) for key, item in value.items()}
    if isinstance(value, list):
        return [_steady(item, kernel) for item in value]
    if isinstance(value, str):
        value = value.replace(str(kernel.folder), "<folder>")
        for pattern, replacement in _UNSTEADY.items():
            value = re.sub(pattern, replacement, value)
    return value


def _as_saved(outputs: list[Output]) -> Iterable[Output]:
    """Return the parts of outputs that nbval compares. It joins the texts of each stream."""
    for name in ("stdout", "stderr"):
        if text := "".join(output["text"] for output in outputs if output.get("name") == name):
            yield {"output_type": "stream", "name": name, "text": text}
    # If the run is slow, its saved view takes the place of the progress line, above other outputs.
    for output in sorted(outputs, key=_is_saved_view):
        if "data" in output:
            texts = {kind: text for kind, text in output["data"].items() if kind.startswith("text/")}
            own = {key: value for key, value in output.get("metadata", {}).items() if key == "mpreg_lab"}
            yield {"output_type": "display_data", "data": texts} | ({"metadata": own} if own else {})
