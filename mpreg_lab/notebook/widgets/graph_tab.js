// @ts-check
// The tab with the dependency graph. Python computes where everything is; this draws it, and marks what is pointed at.

import {
  arrowHeads,
  createButton,
  element,
  isNotebookKey,
  onActivationKey,
  permanent,
  redraw,
  setText,
  statusMark,
  svgElement,
} from "./dom.js";
import { createFoot } from "./fan_out_foot.js";
import { edgesAlong, linksOf, nextBox, related, scrollInto } from "./graph_geometry.js";
import { LoopTableView } from "./loop_table.js";
import { boxStatus, longest, SUCCEEDED } from "./steps.js";
import { countsText, failureText, formatClock, formatDuration } from "./text.js";

/** @import { PictureEdge, PictureFold, PictureNode, RunDetail, StepStatus, Tiles } from "./run_messages.d.ts" */
/** @import { RunView } from "./run_view.js" */

const MARGIN = 16;
const TOP = 8; // Space for the durations and frames above the boxes, in addition to the margin.
const [MIN_SCALE, MAX_SCALE] = [0.02, 3];
const ZOOM_STEP = 1.25;
// A graph that fits into the view at this scale is shown whole.
const SMALL_SCALE = 0.7;
const TALL_SCALE = 0.85;
const MAX_HEIGHT = 440;
// The pane grows up to this height if the whole graph is then readable.
const TALL_HEIGHT = 760;
// The critical path of shorter runs is only shown on request.
const CRITICAL_FROM_S = 1;
// So is one that took a smaller part of the run: the number of slots has determined the duration.
const CRITICAL_FROM_SHARE = 0.5;
const DENSE_PX = 6; // Smaller squares are too small for their shapes.
const MAX_FAILURES = 5;
// Faster steps are neither shaded nor have their duration beside them.
const TIMED_FROM_S = 0.01;
const DIRECTIONS = /** @type {const} */ ({
  ArrowLeft: [-1, 0],
  ArrowRight: [1, 0],
  ArrowUp: [0, -1],
  ArrowDown: [0, 1],
});

const FEW_BOXES = 40; // PAGE_BOXES in view/drawing/graph.py.
const LEAST_SCALE = 0.6;
const PAGE_STEP_PX = 20; // A scroll bar that comes or goes should seldom move the boxes.

/**
 * The width that the boxes of a graph can use in a view.
 *
 * @param {number} viewWidth
 */
export function pageWidth(viewWidth) {
  return Math.floor((viewWidth - 2 * MARGIN - 2) / PAGE_STEP_PX) * PAGE_STEP_PX;
}

export class GraphTab {
  /**
   * @param {RunView} run
   * @param {GraphTab | null} previous The graph before boxes were added or folded.
   */
  constructor(run, previous = null) {
    this.run = run;
    this.scene = run.scene; // Folding gives the run another scene and another graph.
    this.scale = previous?.scale ?? null; // null: fit the width.
    /** Limits the scale, so that a growing graph does not zoom back in when it becomes too tall to fit. */
    this.greatestScale = 1;
    /** Whether to show the critical path; null: only for longer runs with dependencies. */
    this.wantsCriticalPath = /** @type {boolean | null} */ (null);
    if (previous) this.wantsCriticalPath = previous.wantsCriticalPath;
    /** @type {RunDetail | null} */
    this.detail = null;
    this.links = linksOf(this.scene.nodes.length, this.scene.edges);
    /** @type {Set<number>} */
    this.runningBoxes = new Set();
    /** @type {number | null} */
    this.highlighted = null;
    /** @type {number | null} */
    this.openedBox = null;
    this.longest_s = TIMED_FROM_S; // Of the fan-outs, and of the steps that have boxes of their own.
    this.failureKey = "";
    /** @type {Set<number>} The steps whose results of an earlier run are outdated. */
    this.outdated = new Set();
    /** @type {Set<number>} */
    this.warned = new Set();
    this.hoverTimer = 0;

    this.arrows = arrowHeads(
      {
        plain: "mpreg-arrow-plain",
        active: "mpreg-arrow-active",
        highlighted: "mpreg-arrow-highlighted",
        critical: "mpreg-arrow-critical",
      },
      8,
    );
    this.boxes = this.scene.nodes.map((node, i) => this.createBox(node, i));
    this.tables = this.boxes.flatMap(({ table }) => table ?? []);
    this.edges = this.scene.edges.map((edge) => this.createEdge(edge));
    const frames = this.scene.folds.flatMap((fold) => (fold.frame ? [this.createFrame(fold, fold.frame)] : []));
    this.width = this.scene.width + 2 * MARGIN;
    this.height = this.scene.height + 2 * MARGIN + TOP;
    this.svg = svgElement(
      "svg",
      {
        class: "mpreg-graph",
        viewBox: `${-MARGIN} ${-MARGIN - TOP} ${this.width} ${this.height}`,
        role: "group",
        tabindex: "-1", // Chromium would stop here, because it listens for the focus.
        "aria-label": "Dependency graph",
      },
      this.arrows.element,
      ...frames.map((frame) => frame.border),
      ...this.edges.map((edge) => edge.path),
      ...frames.map((frame) => frame.label),
      // The Tab key follows this order.
      ...this.scene.order.map((i) => this.boxes[i].group),
    );
    this.pane = element("div", { class: "mpreg-pane", tabindex: "-1" }, this.svg);

    this.foldButton = this.createFoldButton();
    this.criticalButton = toolButton("Critical path", "Show the chain of steps that took the longest", () => {
      this.wantsCriticalPath = !this.showsCriticalPath;
      this.run.look();
      this.updateCriticalPath();
    });
    this.toolbar = element(
      "div",
      { class: "mpreg-tools", role: "toolbar", "aria-label": "Graph" },
      this.foldButton,
      this.criticalButton,
      toolButton("−", "Zoom out (Ctrl and the wheel)", () => this.zoom(1 / ZOOM_STEP), { "aria-label": "Zoom out" }),
      toolButton("Fit", "Show the whole graph", () => this.fitAll()),
      toolButton("+", "Zoom in (Ctrl and the wheel)", () => this.zoom(ZOOM_STEP), { "aria-label": "Zoom in" }),
    );
    permanent(this.toolbar);
    this.criticalNote = element("div", { class: "mpreg-note", role: "status" });
    this.failures = element("div", { class: "mpreg-failures", hidden: true });
    this.legend = element("div", { class: "mpreg-legend" });
    this.legendKey = "";
    const footer = element("div", { class: "mpreg-footer" }, this.legend, this.criticalNote);
    this.element = element("div", {}, this.createSlowest(), this.pane, this.failures, footer);
    this.listen();
  }

  // --- elements ---

  /** The note that names the slowest line of a long cell, whose box may be far down. */
  createSlowest() {
    const { slowest } = this.scene;
    if (!slowest) return null;
    return createButton("mpreg-link mpreg-slowest-line", slowest.text, () => this.run.openStep(slowest.step));
  }

  /**
   * @param {PictureNode} node
   * @param {number} index
   */
  createBox(node, index) {
    const { x, y, width, height, head, label, below, tiles } = node;
    const middle = y + head / 2;
    const textLeft = x + this.scene.text_left;
    const lines = [...label, ...below];
    const firstLine = middle - ((lines.length - 1) * this.scene.line_px) / 2 + 4.5;
    /**
     * @param {string} text
     * @param {number} i
     */
    const createLine = (text, i) => {
      const className = i < label.length ? "mpreg-label" : "mpreg-sublabel";
      return svgElement("text", { class: className, x: textLeft, y: firstLine + i * this.scene.line_px }, text);
    };
    const mark = svgElement("path", {
      class: "mpreg-node-mark",
      transform: `translate(${x + 9} ${middle - 8})`,
    });
    const [clockX, clockY] = node.time_at ?? [x + width, y - 4];
    const clock = svgElement("text", { class: "mpreg-clock", x: clockX, y: clockY });
    const progress = svgElement("rect", { class: "mpreg-share", x: x + 8, y: y + height - 5, width: 0, height: 3 });
    const title = svgElement("title");
    const squares = tiles ? this.createTiles(node.count, tiles) : [];
    const foot = tiles ? createFoot(node, tiles) : null;
    const unfold = () => this.run.toggleFold(index);
    const canUnfold = this.scene.folds.some((fold) => fold.closed && fold.steps[0] === node.steps[0]);
    const border = svgElement("rect", { class: "mpreg-box", x, y, width, height, rx: 7 });
    const table = node.table && new LoopTableView(this.run, index, node.table);
    const group = svgElement("g", { class: "mpreg-node", "data-node": index }, border);
    if (table) {
      group.classList.add("mpreg-loop");
      group.setAttribute("role", "group");
      group.append(table.element, clock);
    } else {
      group.setAttribute("tabindex", "0");
      group.setAttribute("role", "button");
      group.prepend(title);
      group.append(mark, ...lines.map(createLine), ...squares.map((square) => square.element));
      group.append(foot?.element ?? progress);
      const signY = node.is_low ? middle : y + 13;
      if (canUnfold) group.append(foldSign("M-4 0H4M0 -4V4", x + width - 14, signY, "Show these steps", unfold));
      group.append(clock);
    }
    group.classList.toggle("mpreg-low-box", node.is_low);
    group.classList.toggle("mpreg-minor-box", node.is_minor);
    group.classList.toggle("mpreg-slow-box", node.is_slow);
    if (tiles) {
      group.classList.add("mpreg-folded");
      group.classList.toggle("mpreg-dense", tiles.size_px < DENSE_PX);
      group.style.setProperty("--tile", `${tiles.size_px}px`);
    }
    return {
      group,
      table,
      mark,
      clock,
      progress,
      title,
      squares,
      foot,
      canUnfold,
      look: "",
      status: /** @type {StepStatus | null} */ (null),
      key: "",
    };
  }

  /**
   * The squares of a fan-out. Each stands for one step, or for several if there are thousands.
   *
   * @param {number} count
   * @param {Tiles} tiles
   */
  createTiles(count, tiles) {
    const { columns, size_px: size, gap_px } = tiles;
    return Array.from({ length: Math.ceil(count / tiles.steps) }, (_, i) => {
      const x = tiles.x + (i % columns) * (size + gap_px);
      const y = tiles.y + Math.floor(i / columns) * (size + gap_px);
      const rect = svgElement("rect", { x, y, width: size, height: size, rx: size / 6, "data-tile": i });
      const others = Math.min(tiles.steps, count - i * tiles.steps) - 1;
      return { element: rect, others, step: 0, text: "", key: "" };
    });
  }

  /** @param {PictureEdge} edge */
  createEdge(edge) {
    return {
      path: svgElement("path", { class: "mpreg-edge", d: edge.path, "data-only-waits": String(edge.only_waits) }),
      key: "",
      isHighlighted: false,
      isCritical: false,
    };
  }

  /**
   * The frame around the boxes of an open fan-out, and its label, which folds them.
   *
   * @param {PictureFold} fold
   * @param {[number, number, number, number]} frame
   */
  createFrame(fold, [x, y, width, height]) {
    const close = () => this.run.fold([fold.name], true);
    const label = svgElement(
      "g",
      {
        class: "mpreg-frame-label",
        tabindex: "0",
        role: "button",
        "aria-label": `Fold ${fold.name}`,
        onclick: close,
        onkeydown: onActivationKey(close),
      },
      svgElement("title", {}, `Show ${fold.name} as one box`),
      foldSign("M-4 0H4", x + 9, y + 9, "Fold", close),
      svgElement("text", { x: x + 22, y: y + 14 }, fold.label),
    );
    return {
      border: svgElement("rect", { class: "mpreg-frame", x, y, width, height, rx: 10 }),
      label,
    };
  }

  createFoldButton() {
    const { folds } = this.scene;
    if (!folds.length) return null;
    const names = folds.map((fold) => fold.name);
    const button = folds.some((fold) => fold.closed)
      ? toolButton("Unfold all", "Show all steps", () => this.run.fold(names, false))
      : toolButton("Fold all", "Show each fan-out as one box", () => this.run.fold(names, true));
    button.disabled = this.run.isDisconnected;
    return button;
  }

  // --- mouse and keyboard ---

  listen() {
    this.pane.addEventListener(
      "wheel",
      (event) => {
        if (!event.ctrlKey && !event.metaKey) return;
        event.preventDefault();
        this.zoom(Math.exp(-event.deltaY / 300), event);
      },
      { passive: false },
    );
    this.pane.addEventListener("pointerdown", (event) => this.drag(event));
    this.pane.addEventListener("keydown", (event) => this.handleZoomKey(event));
    this.svg.addEventListener("click", (event) => {
      const box = boxAt(event);
      const square = this.squareAt(event);
      if (square) this.run.openStep(square.step);
      else if (box !== null && !this.boxes[box].table) this.activate(box);
    });
    this.svg.addEventListener("keydown", (event) => {
      const box = boxAt(event);
      if (box !== null) this.handleBoxKey(event, box);
    });
    this.svg.addEventListener("pointerover", (event) => {
      this.hover(boxAt(event));
      this.nameSquare(event);
    });
    this.svg.addEventListener("pointerleave", () => this.hover(null));
    this.svg.addEventListener("focusin", (event) => {
      if (event.target instanceof Element && event.target.matches(":focus-visible")) this.highlight(boxAt(event));
    });
    this.svg.addEventListener("focusout", () => this.highlight(null));
  }

  /**
   * Unfolds brief lines, or opens the panel of a box. The panel also lists lines that the kernel may not unfold now.
   *
   * @param {number} box
   */
  activate(box) {
    const isIdle = !this.run.isDisconnected && this.run.state.status !== "running";
    if (this.scene.nodes[box].has_lines && this.boxes[box].canUnfold && isIdle) this.run.toggleFold(box);
    else this.run.openBox(box);
  }

  /** Whether the boxes are the lines of a long cell, one below the other. */
  get isListing() {
    return this.scene.nodes.some((node) => node.time_at);
  }

  /** @param {Event} event */
  squareAt(event) {
    const box = boxAt(event);
    const tile = event.target instanceof SVGElement ? event.target.dataset.tile : undefined;
    return box === null || tile === undefined ? null : this.boxes[box].squares[Number(tile)];
  }

  /**
   * Sets the tooltip of the square under the mouse. This happens on demand, as there can be thousands of squares.
   *
   * @param {Event} event
   */
  nameSquare(event) {
    const square = this.squareAt(event);
    if (!square) return;
    const name = this.run.index.plans[square.step]?.name ?? `step ${square.step.toLocaleString("en")}`;
    const text = `${name}: ${square.text}${square.others ? `, and ${square.others} more` : ""}`;
    square.element.replaceChildren(svgElement("title", {}, text));
  }

  /** @param {PointerEvent} event */
  drag(event) {
    const isOnControl = event.target instanceof Element && event.target.closest(".mpreg-node, .mpreg-frame-label");
    if (event.button !== 0 || isOnControl) return;
    const { scrollLeft, scrollTop } = this.pane;
    /** @param {PointerEvent} to */
    const move = (to) => {
      this.pane.scrollLeft = scrollLeft - (to.clientX - event.clientX);
      this.pane.scrollTop = scrollTop - (to.clientY - event.clientY);
    };
    const stop = () => {
      this.pane.removeEventListener("pointermove", move);
      this.pane.classList.remove("mpreg-panning");
    };
    this.pane.setPointerCapture(event.pointerId);
    this.pane.classList.add("mpreg-panning");
    this.pane.addEventListener("pointermove", move);
    this.pane.addEventListener("lostpointercapture", stop, { once: true });
  }

  /**
   * @param {KeyboardEvent} event
   * @param {number} box
   */
  handleBoxKey(event, box) {
    if (isNotebookKey(event)) return;
    const { key } = event;
    if (key === "Enter" || key === " ") this.activate(box);
    else if (key === "f") this.run.toggleFold(box);
    else if (key in DIRECTIONS) {
      const direction = DIRECTIONS[/** @type {keyof typeof DIRECTIONS} */ (key)];
      this.focus(nextBox(this.scene.nodes, this.links, box, direction));
    } else return;
    event.preventDefault();
    event.stopPropagation();
  }

  /** @param {KeyboardEvent} event */
  handleZoomKey(event) {
    if (isNotebookKey(event)) return;
    if (event.key === "+") this.zoom(ZOOM_STEP);
    else if (event.key === "-") this.zoom(1 / ZOOM_STEP);
    else if (event.key === "0") this.fitAll();
    else return;
    event.preventDefault();
  }

  // --- highlighting ---

  /** @param {number | null} box */
  hover(box) {
    clearTimeout(this.hoverTimer);
    // The delay ignores boxes that the mouse only crosses.
    this.hoverTimer = setTimeout(() => this.highlight(box), box === null ? 60 : 140);
  }

  /**
   * Highlights a box, what it needs, and what needs it.
   *
   * @param {number | null} box
   */
  highlight(box) {
    if (this.highlighted === box) return;
    this.highlighted = box;
    const { boxes, edges } = box === null ? { boxes: new Set(), edges: new Set() } : related(this.links, box);
    this.svg.classList.toggle("mpreg-highlighting", box !== null);
    this.boxes.forEach(({ group }, i) => {
      group.classList.toggle("mpreg-related", boxes.has(i));
    });
    this.edges.forEach((edge, i) => {
      edge.isHighlighted = edges.has(i);
    });
    this.updateEdges();
  }

  get showsCriticalPath() {
    if (this.isListing) return this.wantsCriticalPath ?? false; // Thick arrows would hide the lanes beside them.
    const { duration_s } = this.run.state;
    const isLong = duration_s !== null && duration_s >= CRITICAL_FROM_S;
    const { steps, ran_s } = this.criticalPath;
    return this.wantsCriticalPath ?? (isLong && steps.length > 1 && ran_s >= CRITICAL_FROM_SHARE * duration_s);
  }

  get criticalPath() {
    const { detail, index, state } = this.run;
    const steps = (detail.critical ?? []).flatMap((name) => index.stepOf.get(name) ?? []);
    return { steps, ran_s: steps.reduce((sum, step) => sum + (state.steps.ran_s[step] ?? 0), 0) };
  }

  updateCriticalPath() {
    const { index, state } = this.run;
    this.criticalButton.setAttribute("aria-pressed", String(this.showsCriticalPath));
    const { steps, ran_s } = this.criticalPath;
    const path = this.showsCriticalPath ? steps.map((step) => index.boxOf[step]) : [];
    const edges = edgesAlong(this.scene.edges, path, (box) => Boolean(this.scene.nodes[box].table));
    this.boxes.forEach(({ group }, i) => {
      group.classList.toggle("mpreg-on-path", path.includes(i));
    });
    for (const table of this.tables) {
      table.critical = new Set(this.showsCriticalPath ? steps : []);
      table.showMarked();
    }
    this.edges.forEach((edge, i) => {
      edge.isCritical = edges.has(i);
    });
    this.updateEdges();
    const total = formatDuration(state.duration_s ?? state.now_s);
    const count = `${steps.length} ${this.run.scene.noun}${steps.length === 1 ? "" : "s"}`;
    const ran = formatDuration(ran_s);
    const times = ran === total ? ran : `${ran} of ${total}`;
    const text = steps.length ? `Critical path: ${count} ran ${times}` : "No step has ended";
    this.criticalNote.hidden = !this.showsCriticalPath || !this.run.detail.critical;
    setText(this.criticalNote, text);
  }

  showOpened() {
    for (const table of this.tables) table.showMarked();
    if (this.openedBox === this.run.openedBox) return;
    if (this.openedBox !== null) this.boxes[this.openedBox].group.classList.remove("mpreg-opened");
    this.openedBox = this.run.openedBox;
    if (this.openedBox !== null) this.boxes[this.openedBox].group.classList.add("mpreg-opened");
  }

  /**
   * The number of steps by status, for the panel of several steps. undefined: the page must count them.
   *
   * @param {number[]} steps
   */
  countsOf(steps) {
    const box = this.run.index.boxOf[steps[0]];
    const { table } = this.boxes[box] ?? {};
    const isBox = this.scene.nodes[box]?.steps.join() === steps.join();
    return table?.columnCounts(steps) ?? (isBox ? this.run.state.members[box] : undefined);
  }

  // --- scale and place ---

  get currentScale() {
    return this.scale ?? this.readableScale();
  }

  /** The scale that fits the whole graph, or else its width. It is at most 1, and keeps the text readable. */
  readableScale() {
    const width = Math.min(this.greatestScale, ((this.pane.clientWidth || this.run.width) - 2) / this.width);
    const tall = TALL_HEIGHT / this.height;
    if (this.isListing) return Math.max(TALL_SCALE, tall >= TALL_SCALE ? Math.min(width, tall) : width);
    // The text of a table is small already. Beside the panel, or if it is long, it is scrolled.
    if (this.tables.length && this.boxes.length <= FEW_BOXES) {
      const least = this.run.width ? Math.min(TALL_SCALE, (this.run.width - 2) / this.width) : TALL_SCALE;
      return Math.max(least, tall >= TALL_SCALE ? Math.min(width, tall) : width);
    }
    const whole = Math.min(width, MAX_HEIGHT / this.height);
    if (whole >= SMALL_SCALE) return whole;
    // A small graph is never clipped by a narrow window. A large one would be unreadable, so it is scrolled.
    const least = this.boxes.length <= FEW_BOXES ? (this.run.width - 2) / this.width : LEAST_SCALE;
    return Math.max(
      Math.min(LEAST_SCALE, least > 0 ? least : LEAST_SCALE),
      tall >= SMALL_SCALE ? Math.min(width, tall, TALL_SCALE) : width,
    );
  }

  fitAll() {
    const scale = Math.min(1, (this.pane.clientWidth - 2) / this.width, MAX_HEIGHT / this.height);
    this.scale = Math.max(MIN_SCALE, scale);
    this.resize();
  }

  fitWidth() {
    this.scale = null;
    this.resize();
    // The first step may be far to the right in a graph that is wider than the view.
    const first = this.scene.nodes[0];
    const middle = (first.x + first.width / 2 + MARGIN) * this.currentScale;
    this.pane.scrollTo(middle - this.run.width / 2, 0);
  }

  /**
   * @param {number} factor
   * @param {{ clientX: number, clientY: number } | null} centre The point that stays where it is; null: the middle.
   */
  zoom(factor, centre = null) {
    const pane = this.pane.getBoundingClientRect();
    const x = centre ? centre.clientX - pane.left : pane.width / 2;
    const y = centre ? centre.clientY - pane.top : pane.height / 2;
    const previous = this.currentScale;
    const scale = Math.min(MAX_SCALE, Math.max(MIN_SCALE, previous * factor));
    const { scrollLeft, scrollTop } = this.pane;
    this.scale = scale;
    this.resize();
    this.pane.scrollLeft = ((scrollLeft + x) * scale) / previous - x;
    this.pane.scrollTop = ((scrollTop + y) * scale) / previous - y;
  }

  resize() {
    this.svg.style.width = `${this.width * this.currentScale}px`;
    this.svg.style.height = `${this.height * this.currentScale}px`;
    const height = this.height * this.readableScale();
    const scrolledHeight = this.tables.length || this.isListing ? TALL_HEIGHT : 0;
    this.pane.style.maxHeight = `${Math.max(MAX_HEIGHT, height <= TALL_HEIGHT + 1 ? height : scrolledHeight) + 4}px`;
  }

  /** @param {number} box */
  focus(box) {
    const { group, table } = this.boxes[box];
    (table?.current ?? group).focus({ preventScroll: true });
    this.revealElement(table?.current ?? group);
  }

  /**
   * Gives the focus to the box or the cell that had it in another graph.
   *
   * @param {GraphTab} previous
   */
  focusAs(previous) {
    const box = previous.boxes.findIndex(({ group }) => group.contains(document.activeElement));
    if (!(box in this.boxes)) return;
    const { group, table } = this.boxes[box];
    table?.moveTo(previous.boxes[box].table?.place ?? table.place);
    (table?.current ?? group).focus({ preventScroll: true });
  }

  /** @param {number} box */
  reveal(box) {
    const { group, table } = this.boxes[box];
    const { scrollTop } = this.pane;
    this.revealElement(group);
    if (!table) return;
    // The names of the items should be in sight, but a long table must not jump to its top.
    this.pane.scrollTop = scrollTop;
    this.revealElement(table.attended);
  }

  /**
   * Scrolls a box or a cell into sight within the pane; the page does not scroll.
   *
   * @param {Element} target
   */
  revealElement(target) {
    const pane = this.pane.getBoundingClientRect();
    const box = target.getBoundingClientRect();
    this.pane.scrollLeft += scrollInto(box.left - 12, box.right + 12, pane.left, pane.right);
    this.pane.scrollTop += scrollInto(box.top - 12, box.bottom + 12, pane.top, pane.bottom);
  }

  /**
   * Shows the part of the graph that was shown before boxes were added.
   *
   * @param {GraphTab} previous
   */
  scrollAs(previous) {
    const hasGrown = this.boxes.length >= previous.boxes.length && this.width >= previous.width;
    if (hasGrown && !this.isListing) this.greatestScale = previous.readableScale();
    this.resize();
    const change = this.currentScale / previous.currentScale;
    this.pane.scrollLeft = previous.pane.scrollLeft * change;
    this.pane.scrollTop = previous.pane.scrollTop * change;
  }

  // --- updates: only what has changed is drawn ---

  update() {
    const alone = this.scene.nodes.flatMap((node) => (node.tiles || node.table ? [] : node.steps));
    const fanOuts_s = Object.values(this.run.detail.fan_outs).map(({ took_s }) => took_s);
    const cells_s = Object.values(this.run.state.tables).map(({ longest_s }) => longest_s);
    this.longest_s = longest(this.run.state.steps.ran_s, alone, Math.max(TIMED_FROM_S, ...fanOuts_s, ...cells_s));
    this.outdated = new Set(this.run.state.outdated);
    this.warned = new Set(this.run.state.warned);
    this.scene.nodes.forEach((node, i) => {
      this.updateBox(node, i);
    });
    this.updateEdges();
    if (this.detail !== this.run.detail) this.updateCriticalPath();
    this.detail = this.run.detail;
    this.updateFailures();
    this.updateLegend();
    this.showOpened();
    if (this.foldButton) this.foldButton.disabled = this.run.isDisconnected;
  }

  /**
   * @param {PictureNode} node
   * @param {number} index
   */
  updateBox(node, index) {
    const { state } = this.run;
    const { ran_s } = state.steps;
    const box = this.boxes[index];
    const status = boxStatus(this.scene, state, index);
    const counts = (node.tiles || node.table) && new Map(Object.entries(state.members[index] ?? {}));
    if (node.tiles) this.updateTiles(index);
    box.table?.update(state.tables[index]);
    const fanOut = counts ? this.run.detail.fan_outs[node.steps[0]] : undefined;
    box.foot?.show(fanOut);
    const progress = counts ? null : state.progress[node.steps[0]];
    const look = this.lookOf(status, counts ? box.squares.map(({ step }) => step) : node.steps);
    const hasWarned = this.warned.has(node.steps[0]);
    const retried = fanOut?.retried ? fanOut.each : "";
    const facts = [counts ? countsText(counts) : look, progress?.text, retried, hasWarned ? "has warned" : ""];
    const place = state.places[index];
    const text = `${node.name}: ${[...facts, place].filter(Boolean).join(", ")}`;
    const duration_s = counts ? 0 : node.steps.reduce((sum, step) => sum + (ran_s[step] ?? 0), 0);
    const shade = Math.min(1, duration_s / this.longest_s);
    const key = `${look} ${text} ${progress?.share} ${shade.toFixed(2)}`;
    if (box.key === key) return;
    box.key = key;
    box.progress.setAttribute("width", String((progress?.share ?? 0) * (node.width - 16)));
    box.group.style.setProperty("--shade", shade.toFixed(2));
    box.status = status;
    if (box.look !== look) {
      box.group.classList.remove(`mpreg-${box.look}`);
      box.group.classList.add(`mpreg-${look}`);
      box.mark.setAttribute("d", this.scene.marks[look]);
      box.look = look;
    }
    box.group.querySelector(".mpreg-warned")?.remove();
    if (hasWarned && !box.table) box.group.append(warningSign(node));
    setText(box.title, text);
    box.group.setAttribute("aria-label", box.canUnfold ? `${text}. F unfolds` : text);
    if (counts) {
      setText(box.clock, state.tallies[index] || place || "");
    } else if (status === "running") this.runningBoxes.add(index);
    else {
      this.runningBoxes.delete(index);
      this.showTime(index, duration_s < TIMED_FROM_S ? "" : formatDuration(duration_s));
    }
  }

  /**
   * Writes the time of a box after its place.
   *
   * @param {number} box
   * @param {string} time
   */
  showTime(box, time) {
    setText(this.boxes[box].clock, [this.run.state.places[box], time].filter(Boolean).join(" · "));
  }

  /**
   * The state in which some steps are drawn.
   *
   * @param {StepStatus} status
   * @param {number[]} steps
   */
  lookOf(status, steps) {
    return this.outdated.size && steps.some((step) => this.outdated.has(step)) ? "outdated" : status;
  }

  /** @param {number} box */
  updateTiles(box) {
    const states = this.run.state.squares[box] ?? [];
    const longest_s = Math.max(TIMED_FROM_S, ...states.map(([, , ran_s]) => ran_s ?? 0));
    for (const [i, [step, status, ran_s]] of states.entries()) {
      const square = this.boxes[box].squares[i];
      square.step = step;
      square.text = ran_s === null ? status : `${status}, ${formatDuration(ran_s)}`;
      const shade = ((ran_s ?? 0) / longest_s).toFixed(2);
      const shown = this.lookOf(status, [step]);
      const key = `mpreg-tile mpreg-${shown} mpreg-${this.scene.shapes[shown]}`;
      if (square.key === key + shade) continue;
      square.key = key + shade;
      square.element.setAttribute("class", key);
      square.element.style.setProperty("--shade", shade);
    }
  }

  updateEdges() {
    this.scene.edges.forEach(({ source, target }, i) => {
      const edge = this.edges[i];
      // With `on_error`, a step can succeed although some of its inputs have failed.
      const isWaiting = ![source, target].some((box) => SUCCEEDED.has(this.boxes[box].status ?? "waiting"));
      let kind = "plain";
      if (edge.isHighlighted) kind = "highlighted";
      else if (edge.isCritical) kind = "critical";
      else if (this.boxes[target].status === "running") kind = "active";
      const key = `mpreg-edge mpreg-edge-${kind}${isWaiting ? " mpreg-edge-waits" : ""}`;
      if (edge.key === key) return;
      edge.key = key;
      edge.path.setAttribute("class", key);
      edge.path.setAttribute("marker-end", this.arrows.url(kind));
    });
  }

  /** Explains the statuses that occur, if some steps need not run or if there are squares of several kinds. */
  updateLegend() {
    const { counts } = this.run.state;
    const { legend, marks, nodes, shapes } = this.scene;
    const statuses = [...Object.keys(counts), ...(this.outdated.size ? ["outdated"] : [])];
    const hasTiles = nodes.some((node) => node.tiles);
    const isNeeded = (/** @type {string} */ status) => (hasTiles ? status !== "done" : shapes[status] === "hollow");
    const shown = statuses.some(isNeeded) ? statuses : [];
    if (this.legendKey === shown.join()) return;
    this.legendKey = shown.join();
    const items = shown.map((status) => {
      const square = svgElement("rect", {
        class: `mpreg-key-tile mpreg-${status} mpreg-${shapes[status]}`,
        width: 10,
        height: 10,
        rx: 1.7,
      });
      const tile = hasTiles ? svgElement("svg", { width: 10, height: 10, "aria-hidden": "true" }, square) : null;
      return element("span", {}, statusMark(marks, status), tile, legend[status]);
    });
    redraw(this.legend, ...items);
  }

  /** One line for each group of equal errors. */
  updateFailures() {
    const { detail, panel, state } = this.run;
    const groups = detail.failures;
    this.failures.hidden = !groups.length;
    const shown = groups.slice(0, MAX_FAILURES).map(({ steps }) => {
      const failure = detail.steps[steps[0]]?.failure;
      return { step: steps[0], more: steps.length - 1, text: failure ? failureText(failure) : "failed" };
    });
    const key = JSON.stringify([shown, groups.length, state.status, panel.answerCount, this.run.isDisconnected]);
    if (this.failureKey === key) return;
    this.failureKey = key;
    const rows = shown.map(({ step, more, text }) =>
      element(
        "button",
        {
          class: "mpreg-failure",
          type: "button",
          title: text,
          "data-key": `failure ${step}`,
          onclick: () => this.run.openStep(step),
        },
        statusMark(this.scene.marks, "failed"),
        element("b", {}, this.run.index.plans[step]?.name + (more ? ` and ${more.toLocaleString("en")} more` : "")),
        element("span", {}, text),
      ),
    );
    if (groups.length > MAX_FAILURES) {
      rows.push(createButton("mpreg-failure mpreg-link", "Show all errors", () => this.run.selectTab("Results")));
    }
    redraw(this.failures, element("div", {}, ...rows), panel.createRerunFailed());
  }

  tick() {
    for (const table of this.tables) table.tick();
    for (const box of this.runningBoxes) {
      const running = this.scene.nodes[box].steps.find((step) => this.run.state.steps.status[step] === "running");
      this.showTime(box, running === undefined ? "" : formatClock(this.run.elapsed_s(running)));
    }
  }
}

/**
 * The index of the box in which an event happened.
 *
 * @param {Event} event
 */
function boxAt({ target }) {
  const group = target instanceof Element ? target.closest(".mpreg-node") : null;
  return group instanceof SVGElement ? Number(group.dataset.node) : null;
}

/**
 * @param {string} text
 * @param {string} title
 * @param {() => void} onclick
 * @param {Record<string, string>} attributes
 */
function toolButton(text, title, onclick, attributes = {}) {
  return createButton("mpreg-quiet", text, onclick, { title, "data-key": text, ...attributes });
}

/**
 * A small square with a plus or a minus.
 *
 * @param {string} path
 * @param {number} x
 * @param {number} y
 * @param {string} title
 * @param {() => void} action
 */
function foldSign(path, x, y, title, action) {
  /** @param {MouseEvent} event */
  const onclick = (event) => {
    event.stopPropagation(); // The box around it would open.
    action();
  };
  return svgElement(
    "g",
    { class: "mpreg-fold-sign", transform: `translate(${x} ${y})`, onclick },
    svgElement("title", {}, title),
    svgElement("rect", { x: -8, y: -8, width: 16, height: 16, rx: 4 }),
    svgElement("path", { d: path }),
  );
}

/**
 * An exclamation mark on the corner of a box.
 *
 * @param {PictureNode} node
 */
function warningSign({ x, y }) {
  return svgElement(
    "g",
    { class: "mpreg-warned", transform: `translate(${x + 3} ${y + 3})` },
    svgElement("circle", { r: 7, fill: "#e69f00" }),
    svgElement("path", { d: "M0 -4V1M0 2.5V4.5", stroke: "#000", "stroke-width": 2 }),
  );
}
