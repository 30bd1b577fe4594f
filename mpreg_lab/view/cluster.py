"""Views of a cluster: plain data for the live view (positions, states, available actions), and the saved HTML."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from html import escape
from itertools import combinations
from types import MappingProxyType

import msgspec

from mpreg_lab.types import NodeName
from mpreg_lab.workflow.record import StepStatus
from mpreg_lab.workflow.steps.resources import amount_text, units_in

from .cluster_status import Belief, ClusterStatus, Life, LinkFault, NodeState, NodeStatus
from .cluster_usage import UsageTable, usage_table
from .drawing.graph import EDGE, LABEL_PX
from .drawing.layout import Point
from .drawing.line_boxes import LINE_PX, SUBLABEL_PX, TEXT_LEFT
from .formats.style import BOLD, MARK_PATH, PALETTE, counted, line, listed, shorten, state_css, text_width
from .formats.values import data_uri
from .reports.html import HIDE_WIDGET_ERRORS, html_table, without_math

# --- states and their colours -------------------------------------------------------------------------------------


class LinkState(StrEnum):
    """How a link is displayed."""

    CONNECTED = "connected"
    CLOSED = "closed"
    """No connection is open."""
    FAULTY = "faulty"
    CUT = "cut"
    GONE = "gone"
    """One of the nodes has ended."""


_LOOKS = {
    NodeState.UP: (StepStatus.DONE, "✓", MARK_PATH[StepStatus.DONE]),
    NodeState.SLOW: (StepStatus.RETRYING, "◔", MARK_PATH[StepStatus.QUEUED]),
    NodeState.SUSPECTED: (StepStatus.RETRYING, "?", "M5.4 6A2.6 2.6 0 1 1 9 8.3Q8 8.8 8 10M8 12.9V13"),
    NodeState.LOST: (StepStatus.CANCELLED, "≠", "M2.5 8H6M10 8H13.5M6.6 12L9.4 4"),
    NodeState.PAUSED: (StepStatus.QUEUED, "‖", "M5.8 4V12M10.2 4V12"),
    NodeState.STOPPED: (StepStatus.SKIPPED, "■", "M4.5 4.5H11.5V11.5H4.5Z"),
    NodeState.DEAD: (StepStatus.FAILED, "✕", MARK_PATH[StepStatus.FAILED]),
    NodeState.RESTARTING: (StepStatus.QUEUED, "↻", MARK_PATH[StepStatus.RETRYING]),
    NodeState.SILENT: (StepStatus.WAITING, "…", "M3.5 8H3.6M8 8H8.1M12.4 8H12.5"),
}
"""The step status with the same colours, and a symbol for text output and as an SVG path (see style.MARK_PATH).

Every state has a symbol and a text, because colour alone is not accessible.
"""
NODE_PALETTE = {state: PALETTE[status] for state, (status, _, _) in _LOOKS.items()}
NODE_MARK = {state: mark for state, (_, mark, _) in _LOOKS.items()}
NODE_MARK_PATH = {state: path for state, (_, _, path) in _LOOKS.items()}

_GONE = (NodeState.DEAD, NodeState.STOPPED, NodeState.RESTARTING)
_DOUBTS = {Belief.SUSPECTED: "suspects", Belief.LOST: "lost"}


class StatusSummary:
    """Descriptions of the nodes and links of a status.

    Attributes:
        nodes: The nodes by name.
        looks: How each node is displayed.
        doubts: The nodes that each node suspects or considers lost, except for those that are known to have ended.
    """

    def __init__(self, status: ClusterStatus) -> None:
        self.status = status
        self.nodes = {node.name: node for node in status.nodes}
        self._faults = {frozenset((fault.a, fault.b)): fault for fault in status.faults}
        states = status.states
        self.looks = {
            name: NodeState.SLOW if state is NodeState.UP and self.slowed_s(name) else state
            for name, state in states.items()
        }
        self.doubts = {
            node.name: {
                other: belief
                for other, belief in (node.beliefs.items() if node.speaks else ())
                if belief in _DOUBTS and states.get(other, NodeState.DEAD) not in _GONE
            }
            for node in status.nodes
        }

    @property
    def headline(self) -> str:
        """`3 nodes: 2 up, 1 dead; 1 link cut`."""
        if not self.status.running:
            return "stopped"
        counts = Counter(self.looks.values())
        states = ", ".join(f"{counts[state]} {state}" for state in NodeState if counts[state])
        head = f"{counted(len(self.nodes), 'node')}: {states}" if states else "no nodes"
        cuts = sum(fault.cut for fault in self.status.faults)
        head = f"{head}; {counted(cuts, 'link')} cut" if cuts else head
        return f"{head}; {line(self.status.notice, 400)}" if self.status.notice else head

    def line(self, name: NodeName) -> str:
        """Return the most important information about a node in a few words."""
        node, look = self.nodes[name], self.looks[name]
        match look:
            case NodeState.SUSPECTED:
                doubters = self.status.thinking(name, *_DOUBTS)
                return f"suspected by {_few([each for each in doubters if self.looks[each] is not NodeState.LOST])}"
            case NodeState.LOST:
                return f"lost by {_few(self.status.thinking(name, Belief.LOST))}"
            case NodeState.SLOW:
                return f"{_load(node.running, node.waiting) or 'idle'}, {_late(self.slowed_s(name))}"
            case NodeState.SILENT:
                return "no answer"
            case NodeState.UP:
                return ", ".join([*_in_use(node), _load(node.running, node.waiting) or "idle"])
            case _:
                return str(look)

    def words(self, name: NodeName) -> str:
        """Return a description of a node for screen readers: `b: suspected by a`."""
        said, look = self.line(name), self.looks[name]
        return f"{line(name)}: {said if said.startswith(look) else f'{look}, {said}'}"

    def slowed_s(self, name: NodeName) -> float:
        """Return the delay that all links to a node have in common. 0 if at least one link has no delay."""
        if not self._faults:
            return 0.0
        faults = (self._faults.get(frozenset((name, other))) for other in self.nodes if other != name)
        return min((fault.delay_s if fault else 0.0 for fault in faults), default=0.0)

    def link(self, a: NodeName, b: NodeName) -> tuple[LinkState, str]:
        """Return how the link between two nodes is displayed, and a description."""
        if fault := self._faults.get(frozenset((a, b))):
            return (LinkState.CUT if fault.cut else LinkState.FAULTY), fault_words(fault)
        if self.looks[a] in _GONE or self.looks[b] in _GONE:
            return LinkState.GONE, "one node has ended"
        if b in self.nodes[a].connected or a in self.nodes[b].connected:
            return LinkState.CONNECTED, "connected"
        return LinkState.CLOSED, "not connected"


def _few(names: Sequence[NodeName]) -> str:
    """Return the names if they fit into a box, otherwise their number."""
    text = ", ".join(map(line, names))
    return text if len(text) <= 8 else counted(len(names), "node")


def _load(running: int, waiting: int, noun: str = "") -> str:
    """`2 running, 3 waiting`. Empty if there are no steps."""
    parts = [f"{counted(running, noun) if noun else f'{running:,}'} running"] if running else []
    return ", ".join(parts + ([f"{waiting:,} waiting"] if waiting else []))


def _in_use(node: NodeStatus) -> list[str]:
    """`gpu 1.5/2` for each resource of which steps hold an amount."""
    offered = units_in(node.resources)
    used = [(name, units) for name, units in units_in(node.in_use).items() if name in offered]
    return [f"{line(name, 200)} {amount_text(units)}/{amount_text(offered[name])}" for name, units in used]


def fault_words(fault: LinkFault) -> str:
    """`cut`, or `200 ms late, 10% dropped`."""
    if fault.cut:
        return "cut silently" if fault.silent else "cut"
    late = [_late(fault.delay_s, fault.jitter_s)] if fault.delay_s or fault.jitter_s else []
    shares = (("dropped", fault.drop), ("doubled", fault.duplicate), ("overtaken", fault.reorder))
    return ", ".join(late + [f"{share:.0%} {word}" for word, share in shares if share])


def _late(delay_s: float, jitter_s: float = 0.0) -> str:
    """`200 ms late`, `0 to 1.5 s late`."""
    longest_s = delay_s + jitter_s
    unit, scale = ("s", 1.0) if longest_s >= 1.0 else ("ms", 1000.0)
    least = f"{delay_s * scale:g} to " if jitter_s else ""
    return f"{least}{longest_s * scale:g} {unit} late"


# --- geometry -----------------------------------------------------------------------------------------------------

ON_CIRCLE = 12
"""Up to this many nodes are placed on an ellipse with links between them. More nodes are placed in rows without links.
"""
WIDTH, HEIGHT = 164.0, 66.0
TEXT_ROOM = WIDTH - TEXT_LEFT - 10.0
_COLUMNS = 5
_GAP = 16.0
_BEND = 34.0
_CLEAR = 5.0
_PILL_HEIGHT = 17.0


class Rect(msgspec.Struct, frozen=True):
    """A rectangle. x and y are its top left corner, in px."""

    x: float
    y: float
    width: float = WIDTH
    height: float = HEIGHT

    def meets(self, other: Rect) -> bool:
        return (
            self.x < other.x + other.width
            and other.x < self.x + self.width
            and self.y < other.y + other.height
            and other.y < self.y + self.height
        )

    @property
    def middle(self) -> Point:
        return self.x + self.width / 2, self.y + self.height / 2

    def border(self, towards: Point, clear: float = 0.0) -> Point:
        """Return the point where the line from the centre to `towards` leaves the box, or `clear` px further."""
        x, y = self.middle
        right, down = towards[0] - x, towards[1] - y
        shares = [
            (self.width / 2 + clear) / abs(right) if right else math.inf,
            (self.height / 2 + clear) / abs(down) if down else math.inf,
        ]
        share = min(1.0, *shares)
        return x + right * share, y + down * share


def places(count: int) -> list[Rect]:
    """Place up to twelve nodes clockwise on an ellipse, starting at the top, and more nodes in rows."""
    if count > ON_CIRCLE:
        cells = (divmod(i, _COLUMNS) for i in range(count))
        return [Rect(column * (WIDTH + _GAP), row * (HEIGHT + _GAP)) for row, column in cells]
    if count < 2:
        return [Rect(0.0, 0.0)] * count
    # Two nodes are placed side by side. Otherwise the first one is at the top.
    first = math.pi if count == 2 else -math.pi / 2
    right, down = 130.0 + 21.0 * count, min(200.0, 70.0 + 13.0 * count)
    turns = [first + 2 * math.pi * i / count for i in range(count)]
    points = [(right * math.cos(turn), down * math.sin(turn)) for turn in turns]
    left, top = min(x for x, _ in points), min(y for _, y in points)
    return [Rect(round(x - left, 1), round(y - top, 1)) for x, y in points]


def arrow(a: Rect, b: Rect) -> str:
    """Return the `d` of an SVG path from one node to another, bent so that opposite arrows do not overlap."""
    (x, y), (x_, y_) = a.middle, b.middle
    length = math.dist((x, y), (x_, y_)) or 1.0
    bend = (x + x_) / 2 + _BEND * (y_ - y) / length, (y + y_) / 2 - _BEND * (x_ - x) / length
    return f"M{_at(a.border(bend, _CLEAR))}Q{_at(bend)} {_at(b.border(bend, _CLEAR))}"


def label_box(a: Rect, b: Rect, label: str, taken: Sequence[Rect]) -> Rect:
    """Place a label on the line between two nodes, away from other boxes if possible."""
    (x, y), (x_, y_) = a.border(b.middle), b.border(a.middle)
    width = text_width(label, SUBLABEL_PX) + 12
    tried = [
        Rect(x + (x_ - x) * share - width / 2, y + (y_ - y) * share - _PILL_HEIGHT / 2, width, _PILL_HEIGHT)
        for share in (0.5, 0.36, 0.64, 0.25, 0.75, 0.18, 0.82)
    ]
    return next((box for box in tried if not any(map(box.meets, taken))), tried[0])


def _at(point: Point) -> str:
    return f"{point[0]:.1f} {point[1]:.1f}"


# --- actions ------------------------------------------------------------------------------------------------------


class Action(msgspec.Struct, frozen=True):
    """An available action, with the name that the widget sends back, its label and its tooltip."""

    verb: str
    label: str
    title: str


_KILL = Action("kill", "Kill", "End the node without a shutdown, like a crash")
_KILL_ENTRY = Action("kill", "Kill", f"{_KILL.title}. All runs that it coordinates fail, even with retries")
_RESTART = Action("restart", "Restart", "Shut down the node and start it again")
_LINK_ACTIONS = (
    Action("cut", "Cut", "Close the connections and refuse new ones"),
    Action("cut_silently", "Cut silently", "Keep the connections open but lose all messages"),
    Action("delay", "Delay", "Delay all messages by 200 ms in both directions"),
    Action("drop", "Drop", "Lose one frame in ten"),
    Action("heal", "Heal", "Remove all faults from the link"),
)
_NOTES = {
    Life.RESTARTING: "This node is starting again.",
    Life.ELSEWHERE: "This node was started elsewhere; it is read-only here.",
    Life.MPREG: "This is an MPREG server. Its functions cannot be stopped, and their output is not available here.",
}


def _actions(summary: StatusSummary, node: NodeStatus) -> Iterator[Action]:
    status = summary.status
    if not status.can_change or node.life in _NOTES:
        return
    kill = _KILL_ENTRY if node.name == status.entry else _KILL
    if summary.looks[node.name] in _GONE:
        yield Action("restart", "Start", "Start the node again")
    elif node.life is Life.PAUSED:
        yield from (Action("resume", "Resume", "Resume the process"), kill, _RESTART)
    else:
        yield from (kill, Action("stop", "Stop", "Shut down the node"), _RESTART)
        if status.can_pause:
            yield Action("pause", "Pause", "Pause the process, so that it does not answer")
        if status.can_fault and summary.slowed_s(node.name):
            yield Action("quick", "Full speed", "Remove the delay from its links")
        elif status.can_fault:
            yield Action("slow", "Slow down", "Delay all messages from and to the node by 200 ms")


class ActionRequest(msgspec.Struct, frozen=True, tag_field="kind", tag="do"):
    """An action that the user has requested.

    Attributes:
        verb: The name of an available action, "add", "open_run" or "close_run".
        node: The node, the name of a new node, one end of a link, or `StepRow.key`.
        other: The other end of the link.
        resources: The resources of a new node.
    """

    verb: str
    node: str = ""
    other: str = ""
    resources: tuple[str, ...] = ()


class ActionProgress(msgspec.Struct, frozen=True):
    """The progress of a requested action. Later requests have higher numbers."""

    number: int
    text: str
    busy: bool = False
    failed: bool = False


# --- the data of the views ----------------------------------------------------------------------------------------


class SceneNode(msgspec.Struct, frozen=True):
    """A node of the scene.

    Attributes:
        key: The name. `name` is its printable form, and `label` the text in the box.
        offers: Its resources, for the box. May be empty.
        doubters: The nodes that suspect it or consider it lost.
        doubts: The nodes that it suspects or considers lost itself.
        note: Why the node cannot be changed here. Empty: it can.
        can_fault: Whether faults can be injected into its links.
        is_entry: Whether it coordinates the runs of this notebook.
    """

    key: str
    name: str
    label: str
    offers: str
    box: Rect
    look: NodeState
    doubters: str
    doubts: str
    slots: int
    resources: list[str]
    functions: list[str]
    note: str
    can_fault: bool
    actions: list[Action]
    is_entry: bool


class SceneLink(msgspec.Struct, frozen=True):
    """The link between two nodes, by their positions.

    Attributes:
        path: The `d` of an SVG path from border to border. Empty if the nodes are in rows.
        label: The position of the description, if it is displayed.
    """

    a: int
    b: int
    state: LinkState
    words: str
    path: str
    label: Rect | None = None


class Doubt(msgspec.Struct, frozen=True):
    """One node suspects another or considers it lost. Drawn as an arrow, or only described if nodes are in rows."""

    a: int
    b: int
    look: NodeState
    path: str
    words: str


class ClusterScene(msgspec.Struct, frozen=True):
    """All parts of the view that do not depend on the load. Sizes are in px.

    Attributes:
        links: All links, or only those that are not simply connected if the nodes are in rows.
    """

    title: str
    kind: str
    running: bool
    headline: str
    width: float
    height: float
    text_left: float
    nodes: list[SceneNode]
    links: list[SceneLink]
    doubts: list[Doubt]
    link_actions: tuple[Action, ...]
    can_heal: bool
    can_add: bool
    marks: dict[NodeState, str]


class StepRow(msgspec.Struct, frozen=True):
    """A running step.

    Attributes:
        function: Empty for code that has no name.
        run: The name of its run. Empty if that is not known here, like `key`.
        key: Identifies the run in a request to open it.
        owner: The program that has started the run.
    """

    name: str
    function: str
    run: str
    key: str
    owner: str
    ran_s: int


class NodeLoad(msgspec.Struct, frozen=True):
    """The load of a node.

    Attributes:
        line: A short description for the box.
        words: A description for screen readers.
        share: The share of its slots that is in use, between 0 and 1.
        steps: The number of its steps by state.
        running: The steps that have been running longest.
        unnamed: The number of the other running steps.
    """

    line: str
    words: str
    share: float
    steps: str
    running: list[StepRow]
    unnamed: int


class ClusterLoad(msgspec.Struct, frozen=True):
    """The parts of the view that change with every step. `is_silent`: no node reports, although some may be running."""

    work: str
    nodes: list[NodeLoad]
    usage: UsageTable
    is_silent: bool


def cluster_scene(status: ClusterStatus) -> ClusterScene:
    """Return the scene, which is the same whatever the load."""
    summary = StatusSummary(status)
    boxes = places(len(status.nodes))
    return ClusterScene(
        title=line(status.name, 120),
        kind=status.kind,
        running=status.running,
        headline=summary.headline,
        width=max((box.x for box in boxes), default=0.0) + WIDTH,
        height=max((box.y for box in boxes), default=0.0) + HEIGHT,
        text_left=TEXT_LEFT,
        nodes=[_node(summary, node, box) for node, box in zip(status.nodes, boxes, strict=True)],
        links=list(_links(summary, boxes)),
        doubts=list(_doubts(summary, boxes)),
        link_actions=_LINK_ACTIONS if status.can_fault else (),
        can_heal=status.can_fault and bool(status.faults),
        can_add=status.can_change,
        marks=NODE_MARK_PATH,
    )


def _node(summary: StatusSummary, node: NodeStatus, box: Rect) -> SceneNode:
    name, look = line(node.name, 200), summary.looks[node.name]
    resources = [line(resource, 200) for resource in node.resources]
    held = summary.doubts[node.name].items()
    others = {belief: [line(other) for other, held_belief in held if held_belief is belief] for belief in _DOUBTS}
    return SceneNode(
        key=node.name,
        name=name,
        label=shorten(name, TEXT_ROOM, LABEL_PX * BOLD),
        offers=shorten(", ".join(resources), TEXT_ROOM, SUBLABEL_PX),
        box=box,
        look=look,
        doubters="" if look in _GONE else ", ".join(map(line, summary.status.thinking(node.name, *_DOUBTS))),
        doubts="; ".join(f"{_DOUBTS[belief]} {', '.join(names)}" for belief, names in others.items() if names),
        slots=node.slots,
        resources=resources,
        functions=[line(f"{function.name}{function.signature}", 300) for function in node.functions],
        note=_NOTES.get(node.life, ""),
        can_fault=node.life is not Life.MPREG,
        actions=list(_actions(summary, node)),
        is_entry=node.name == summary.status.entry and look not in _GONE,
    )


def _doubts(summary: StatusSummary, boxes: Sequence[Rect]) -> Iterator[Doubt]:
    at = {name: i for i, name in enumerate(summary.nodes)}
    for a, held in summary.doubts.items():
        for b, belief in held.items():
            if b in at:
                path = arrow(boxes[at[a]], boxes[at[b]]) if len(boxes) <= ON_CIRCLE else ""
                words = f"{line(a)} {_DOUBTS[belief]} {line(b)}"
                yield Doubt(at[a], at[b], NodeState(belief.value), path, words)


def _links(summary: StatusSummary, boxes: Sequence[Rect]) -> Iterator[SceneLink]:
    """Place labels without covering others and nodes if possible."""
    names, taken = list(summary.nodes), list(boxes)
    for i, j in combinations(range(len(names)), 2):
        state, words = summary.link(names[i], names[j])
        if len(boxes) > ON_CIRCLE:
            if state is not LinkState.CONNECTED:
                yield SceneLink(i, j, state, words, "")
            continue
        a, b, label = boxes[i], boxes[j], None
        if state in (LinkState.CUT, LinkState.FAULTY):
            label = label_box(a, b, words, taken)
            taken.append(label)
        yield SceneLink(i, j, state, words, f"M{_at(a.border(b.middle))}L{_at(b.border(a.middle))}", label)


def cluster_load(status: ClusterStatus, rows: Mapping[NodeName, list[StepRow]] = MappingProxyType({})) -> ClusterLoad:
    """Return the load of the nodes, in the order of the scene. `rows` has their running steps."""
    summary = StatusSummary(status)
    nodes = []
    for node in status.nodes:
        ended = f"{node.ended:,} ended" + (f", {node.late:,} late" if node.late else "")
        steps = f"{_load(node.running, node.waiting) or 'idle'}, {ended}" if node.heard else ""
        steps += f"; in use: {', '.join(_in_use(node))}" if node.heard and node.in_use else ""
        text = shorten(summary.line(node.name), TEXT_ROOM, SUBLABEL_PX)
        running, named = node.running if node.heard else 0, rows.get(node.name, [])
        share = min(1.0, running / max(1, node.slots))  # A node that only coordinates has no slots.
        nodes.append(NodeLoad(text, summary.words(node.name), share, steps, named, max(0, running - len(named))))
    heard = [node for node in status.nodes if node.heard and status.running]
    work = _load(sum(node.running for node in heard), sum(node.waiting for node in heard) + status.queued, "step")
    is_silent = status.running and not heard and NodeState.SILENT in summary.looks.values()
    return ClusterLoad(work, nodes, usage_table(status), is_silent)


# --- the saved view -----------------------------------------------------------------------------------------------

_MARGIN = 12.0
_LISTED = 20
_STYLE = (
    "text{font-family:system-ui,-apple-system,'Segoe UI',Roboto,'Noto Sans',sans-serif}"
    f".l{{font-size:{LABEL_PX:g}px;font-weight:600}}.s{{font-size:{SUBLABEL_PX:g}px;opacity:.85}}"
    ".m{fill:none;stroke-width:2;stroke-linecap:round;stroke-linejoin:round}"
    f".e{{stroke:{EDGE};stroke-width:1.5}}.gone{{opacity:.35;stroke-dasharray:2 4}}"
    f".cut{{stroke:{NODE_PALETTE[NodeState.DEAD].light.stroke};stroke-width:2;stroke-dasharray:6 5}}"
    f".faulty{{stroke:{NODE_PALETTE[NodeState.SLOW].light.stroke};stroke-width:2}}"
    ".p{fill:#fff;stroke:#c3c9d1}.w{font-size:11px;text-anchor:middle;fill:#2f353c}"
    + state_css(NODE_PALETTE)
    + ".stopped,.silent{stroke-dasharray:4 3}"
)
_ORIGINS = {Life.ELSEWHERE: ", started elsewhere", Life.MPREG: ", MPREG server"}


def cluster_text(status: ClusterStatus) -> str:
    """Return a summary for notebooks without images: `LocalCluster 'lab', 2 nodes: 1 up, 1 dead`."""
    return f"{status.kind} {line(status.name)!r}, {StatusSummary(status).headline}"


def cluster_html(status: ClusterStatus) -> str:
    """Return the summary and the picture of a cluster, and a collapsed table of its nodes.

    The output contains no addresses, and no data that changes constantly, such as running steps or open connections.

    Returns:
        One `<div class="mpreg-cluster-static">`.
    """
    summary = StatusSummary(status)
    parts = [f"<div><b>{escape(status.kind)} {escape(line(status.name))}</b>: {escape(summary.headline)}</div>"]
    if status.running and status.nodes:
        states = listed((f"{line(name)} {look}" for name, look in summary.looks.items()), _LISTED)
        parts.append(f'<div><img alt="Cluster: {escape(states)}" src="{data_uri(cluster_svg(status))}"></div>')
        rows = (
            (
                line(node.name),
                f"{NODE_MARK[look]} {look}{_ORIGINS.get(node.life, '')}",
                listed(map(line, node.resources), _LISTED),
                listed((line(function.name) for function in node.functions), _LISTED),
            )
            for node, look in zip(status.nodes, summary.looks.values(), strict=True)
        )
        table = html_table(
            ("Node", "State", "Resources", "Functions"), (map(escape, row) for row in rows), ["left"] * 4
        )
        parts.append(f"<details><summary>{counted(len(status.nodes), 'node')}</summary>{table}</details>")
        faults = [f"{line(fault.a)} to {line(fault.b)}: {fault_words(fault)}" for fault in status.faults]
        more = [f"and {len(faults) - _LISTED} more"] if len(faults) > _LISTED else []
        parts += [f"<div><small>{escape(text)}</small></div>" for text in faults[:_LISTED] + more]
    return f'<div class="mpreg-cluster-static">{without_math("".join(parts))}{HIDE_WIDGET_ERRORS}</div>'


def cluster_svg(status: ClusterStatus) -> str:
    """Return a standalone SVG document, which is the same whatever the load."""
    at_rest = status.at_rest()
    scene, load = cluster_scene(at_rest), cluster_load(at_rest)
    width, height = scene.width + 2 * _MARGIN, scene.height + 2 * _MARGIN
    return "".join(
        [
            '<svg xmlns="http://www.w3.org/2000/svg" role="img" '
            f'width="{width:g}" height="{height:g}" viewBox="{-_MARGIN:g} {-_MARGIN:g} {width:g} {height:g}">',
            f"<title>{escape(f'Cluster {line(status.name)}')}</title><style>{_STYLE}</style>",
            *_svg_links([link for link in scene.links if link.path]),
            *(_svg_node(node, row.line) for node, row in zip(scene.nodes, load.nodes, strict=True)),
            "</svg>",
        ]
    )


def _svg_links(links: Sequence[SceneLink]) -> Iterable[str]:
    for link in links:
        # Ignore whether a connection is open, which changes constantly and would soon be wrong in a saved notebook.
        state = LinkState.CONNECTED if link.state is LinkState.CLOSED else link.state
        yield f'<path class="e {state}" d="{link.path}"/>'
    for link in links:
        if box := link.label:
            place = f'x="{box.x:.1f}" y="{box.y:.1f}" width="{box.width:.1f}" height="{box.height:.1f}"'
            yield f'<rect class="p" {place} rx="8"/><text class="w" x="{box.middle[0]:.1f}" '
            yield f'y="{box.y + 12.5:.1f}">{escape(link.words)}</text>'


def _svg_node(node: SceneNode, load: str) -> str:
    look, box = node.look, node.box
    lines = [("l", node.label), ("s", node.offers), ("s", str(look) if look is NodeState.UP else load)]
    lines = [(kind, text) for kind, text in lines if text]
    left, top = box.x + TEXT_LEFT, box.middle[1] - (len(lines) - 1) * LINE_PX / 2 + 3
    return (
        f'<g><title>{escape(f"{line(node.key)}: {look}")}</title><rect class="{look}" x="{box.x:.1f}" '
        f'y="{box.y:.1f}" width="{box.width:g}" height="{box.height:g}" rx="7"/>'
        f'<path class="m {look}-m" transform="translate({box.x + 8:.1f} {box.middle[1] - 8:.1f})" '
        f'd="{NODE_MARK_PATH[look]}"/>'
        + "".join(
            f'<text class="{kind} {look}-t" x="{left:.1f}" y="{top + i * LINE_PX:.1f}">{escape(text)}</text>'
            for i, (kind, text) in enumerate(lines)
        )
        + "</g>"
    )
