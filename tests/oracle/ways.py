"""The kinds of clusters, and the ways to call a step on them. `programs.py` explains the notation."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial


@dataclass(frozen=True)
class Cluster:
    """A kind of cluster."""

    name: str
    launch: str
    launch_with_store: str
    has_processes: bool = False
    sends_values: bool = False


CLUSTERS = (
    *[Cluster("threads", "LocalCluster(2)", "LocalCluster(2, store='store')")] * 2,
    Cluster(
        "websockets",
        "LocalCluster(2, transport='ws')",
        "LocalCluster(2, transport='ws', store='store')",
        sends_values=True,
    ),
    *[
        Cluster(
            "processes",
            "LocalCluster(2, processes=True, slots=1)",
            "LocalCluster(1, processes=True, slots=2, store='store')",  # Each node takes seconds to import libraries.
            has_processes=True,
            sends_values=True,
        )
    ]
    * 2,
)


@dataclass(frozen=True)
class Call:
    """Two calls of a function, with `x` = 1 and 2. Each way assigns the list of their results to `got$`."""

    function: str
    argument: str = ""
    """A second argument, in which `<value>` stands for `value`, or for the result of the last earlier step."""
    value: str = ""
    keyword: bool = False
    earlier: tuple[str, ...] = ()
    cache: bool = False
    is_async: bool = False

    def second(self, result: str = "") -> str:
        """Return the second argument, given the expression for the result of the earlier steps."""
        return self.argument.replace("<value>", result if self.earlier else self.value)

    def arguments(self, result: str = "") -> str:
        return f"x, {'value=' if self.keyword else ''}{self.second(result)}" if self.argument else "x"

    def nested(self, form: str) -> str:
        """Return the earlier steps as one expression. `form` is a call, with places for the function and argument."""
        text = ""
        for function in self.earlier:
            text = form.format(function, text).replace(", )", ")")
        return text


def plain(call: Call) -> str:
    one = f"{call.function}({call.arguments(call.nested('{}({})'))})"
    return f"got$ = [{f'asyncio.run({one})' if call.is_async else one} for x in (1, 2)]"


def _earlier_futures(call: Call) -> str:
    return f"earlier$ = {call.nested('cluster.submit({}, {})')}\n" if call.earlier else ""


def _submit(call: Call) -> str:
    futures = f"futures$ = [cluster.submit({call.function}, {call.arguments('earlier$')}) for x in (1, 2)]"
    return f"{_earlier_futures(call)}{futures}\ngot$ = [future.result() for future in futures$]"


def _map(call: Call, *, options: str = "") -> str:
    second = f", [{call.second('earlier$')}] * 2" if call.argument else ""
    return f"{_earlier_futures(call)}got$ = list(cluster.map({call.function}, (1, 2){second}{options}))"


def _call(call: Call) -> str:
    arguments = call.arguments(call.nested("cluster.call('{}', {})"))
    return f"got$ = [cluster.call('{call.function}', {arguments}) for x in (1, 2)]"


def _joblib(call: Call) -> str:
    tasks = f"joblib.delayed({call.function})({call.arguments()}) for x in (1, 2)"
    return f"got$ = joblib.Parallel(2, backend='mpreg')({tasks})"


def _workflow(call: Call, *, chain: bool = False) -> str:
    cache = ", cache=True" if call.cache else ""
    lines, result = ["steps$ = []"], ""
    for index, function in enumerate(call.earlier):
        lines.append(f"steps$.append(Step('step{index}', '{function}', [{result}]{cache}))")
        result = f"Ref('step{index}')"
    arguments = f"[x], {{'value': {call.second(result)}}}" if call.keyword else f"[{call.arguments(result)}]"
    lines.append(f"steps$ += [Step(f'step_x{{x}}', '{call.function}', {arguments}{cache}) for x in (1, 2)]")
    last = "step_x"
    for name in ("step_y", "step_z") if chain else ():
        lines.append(f"steps$ += [Step(f'{name}{{x}}', '$forward', [Ref(f'{last}{{x}}')]{cache}) for x in (1, 2)]")
        last = name
    # Not for all of them: a dry run must not be needed for the run to be right.
    run = (
        "predicted_run(cluster, Workflow(steps$))"
        if call.cache and (chain or call.earlier)
        else "cluster.run(Workflow(steps$))"
    )
    return "\n".join([*lines, f"run$ = {run}", f"got$ = [run$['{last}1'], run$['{last}2']]"])


def _cell(call: Call) -> str:
    cache = " | cache()" if call.cache else ""
    lines, result = [], ""
    for index, function in enumerate(call.earlier):
        lines.append(f"step{index} = {function}({result}){cache}")
        result = f"step{index}"
    lines.append(f"step_x = [{call.function}({call.arguments(result)}){cache} for x in (1, 2)]")
    text = "\n".join(lines)
    # IPython translates `%%mpreg_workflow` to this call. In this form, it can share a cell with an edit.
    return f'get_ipython().run_cell_magic("mpreg_workflow", "-o run$", """\n{text}\n""")\ngot$ = run$["step_x"]'


@dataclass(frozen=True)
class Way:
    """A way to call steps."""

    name: str
    write: Callable[[Call], str]
    has_run: bool = False
    """Whether it can cache steps. It then assigns its run to `run$`. The names of these steps start with "step"."""


SUBMIT = Way("submit", _submit)
MAP = Way("map", _map)
BATCH = Way("map in a batch", partial(_map, options=", chunksize=2"))
JOBLIB = Way("joblib", _joblib)
REGISTERED = Way("register and call", _call)
WAYS = (
    *[SUBMIT] * 2,
    MAP,
    BATCH,
    Way("call", _call),
    REGISTERED,
    JOBLIB,
    *[Way("Workflow", _workflow, has_run=True)] * 2,
    Way("chain of steps", partial(_workflow, chain=True), has_run=True),
    *[Way("workflow cell", _cell, has_run=True)] * 2,
)
