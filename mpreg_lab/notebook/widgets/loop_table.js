// @ts-check
// The table of a loop in the graph. Python computes its places (view/drawing/loop_tables.py) and what they show
// (view/drawing/loop_rows.py). The table is one stop of the Tab key, and the arrow keys move within it.

import { setText, svgElement } from "./dom.js";
import { nextCell } from "./graph_geometry.js";
import { countsText, formatClock } from "./text.js";

/** @import { BandCell, LoopTable, TableColumn, TableRow, TableState } from "./run_messages.d.ts" */
/** @import { Attributes, Child } from "./dom.js" */
/** @import { RunView } from "./run_view.js" */

const CELL_BASELINE = 14;
const LEAST_PART_PX = 3; // One failure among thousands can be seen in the band.

export class LoopTableView {
  /**
   * @param {RunView} run
   * @param {number} box
   * @param {LoopTable} table
   */
  constructor(run, box, table) {
    this.run = run;
    this.table = table;
    this.node = run.scene.nodes[box];
    this.fold = run.scene.folds.find(({ steps }) => steps[0] === this.node.steps[0]);
    /** @type {TableState | null} */
    this.state = null;
    /** @type {Map<Element, () => void>} What a click on each part does. */
    this.actions = new Map();
    /** @type {Set<number>} */
    this.critical = new Set();

    const head = [this.createCorner(), ...table.columns.map((column) => this.createHeading(column))];
    this.rows = Array.from({ length: table.rows }, (_, i) => this.createRow(i));
    this.cells = this.rows.flatMap(({ cells }) => cells);
    this.band = table.rows < table.items ? table.columns.map((column) => this.createBandCell(column)) : [];
    /** @type {SVGGElement[][]} The parts that can have the focus, row by row. */
    this.grid = [head, ...this.rows.map(({ header, cells }) => [header, ...cells.map(({ group }) => group)])];
    if (table.more) this.grid.push([this.createMore(), ...this.band.map(({ group }) => group)]);
    /** The row and the column of the part that the Tab key stops at. */
    this.place = [1, 1];
    this.hasMoved = false;
    this.current.setAttribute("tabindex", "0");
    const captionY = this.bandTop + table.band_px + table.line_px - 4;
    this.caption = loopText("mpreg-loop-note", table.variables[0].x, captionY, "");
    this.element = svgElement(
      "g",
      {
        role: "grid",
        tabindex: "-1", // Chromium would stop here, because it listens for the focus.
        "aria-label": this.node.name,
        onclick: (event) => this.handleClick(event),
        onkeydown: (event) => this.handleKey(event),
        onfocusin: (event) => this.noteFocus(event),
      },
      ...this.grid.map((parts) => svgElement("g", { role: "row" }, ...parts)),
      this.caption,
    );
  }

  // --- elements ---

  /**
   * @param {Attributes} attributes
   * @param {() => void} action
   * @param {Child[]} children
   */
  createPart(attributes, action, ...children) {
    const key = `loop ${this.node.steps[0]} ${this.actions.size}`;
    const group = svgElement("g", { tabindex: "-1", "data-key": key, ...attributes }, ...children);
    this.actions.set(group, action);
    return group;
  }

  /**
   * The area of the loop variables in a row.
   *
   * @param {number} y
   * @param {number} height
   */
  createNamesArea(y, height) {
    const { variables, columns, inset_px, gap_px } = this.table;
    const x = variables[0].x - inset_px;
    return loopArea(x, y, columns[0].x - gap_px - x, height);
  }

  createCorner() {
    const { variables, top } = this.table;
    const texts = variables.map(({ heading, x }) => loopText("mpreg-loop-note", x, top - 7, heading));
    const area = this.createNamesArea(this.node.y + 4, top - this.node.y - 6);
    const open = () => this.run.open(this.node.steps, null, this.node.name);
    return this.createPart({ role: "columnheader" }, open, area, ...texts);
  }

  /** @param {TableColumn} column */
  createHeading(column) {
    const { top, line_px, inset_px } = this.table;
    const lines = [...column.heading, ...column.below];
    const texts = lines.map((text, i) => {
      const className = i < column.heading.length ? "mpreg-loop-code" : "mpreg-loop-note";
      return loopText(className, column.x + inset_px, top - 7 - (lines.length - 1 - i) * line_px, text);
    });
    return this.createPart(
      { role: "columnheader", "aria-label": column.code },
      () => this.run.open(column.steps, null, column.code),
      svgElement("title", {}, column.code),
      loopArea(column.x, this.node.y + 4, column.width, top - this.node.y - 6),
      ...texts,
    );
  }

  /** @param {number} position */
  createRow(position) {
    const { variables, columns, top, row_px, gap_px, inset_px } = this.table;
    const y = top + position * row_px;
    const title = svgElement("title");
    const names = variables.map(({ x }) => loopText("mpreg-loop-name", x, y + CELL_BASELINE, ""));
    const line = `M${variables[0].x} ${y - gap_px / 2}H${columns[0].x - inset_px}`;
    const rule = svgElement("path", { class: "mpreg-loop-rule", d: line });
    const open = () => {
      const row = this.state?.rows[position];
      if (row) this.run.open(row.steps, null, row.title);
    };
    const area = this.createNamesArea(y, row_px - gap_px);
    const header = this.createPart({ role: "rowheader" }, open, title, area, rule, ...names);
    return { header, title, names, rule, key: "", cells: columns.map((column) => this.createCell(column, y)) };
  }

  /**
   * @param {TableColumn} column
   * @param {number} y
   */
  createCell(column, y) {
    const { x, width } = column;
    const height = this.table.row_px - this.table.gap_px;
    const title = svgElement("title");
    const mark = svgElement("path", {
      class: "mpreg-cell-mark",
      transform: `translate(${x + 3} ${y + 3.6}) scale(0.8)`,
    });
    const text = loopText("mpreg-cell-text", x, y + CELL_BASELINE, "");
    const result = loopText("mpreg-cell-result", x + width - this.table.inset_px, y + CELL_BASELINE, "");
    const share = svgElement("rect", { class: "mpreg-share", x: x + 3, y: y + height - 3, width: 0, height: 2 });
    const flags = svgElement("g");
    const ground = svgElement("rect", { class: "mpreg-cell-ground", x, y, width, height, rx: 4 });
    const open = () => this.run.openStep(cell.step);
    const group = this.createPart({ role: "gridcell" }, open, title, ground, mark, text, share, flags);
    const cell = { group, title, mark, text, result, share, flags, column, y, step: -1, look: "", key: "" };
    return cell;
  }

  get bandTop() {
    return this.table.top + this.table.rows * this.table.row_px;
  }

  /** The label of the band, which shows all rows or fewer. Of a very large loop, the tab Steps has the others. */
  createMore() {
    const { variables, more, band_px, gap_px } = this.table;
    const { fold } = this;
    const [x, y] = [variables[0].x, this.bandTop + CELL_BASELINE];
    const sign = `M${x} ${y}h8${fold?.closed ? `M${x + 4} ${y - 4}v8` : ""}`;
    const hint = fold ? (fold.closed ? "Show all items" : "Show fewer items") : "Show all steps in a list";
    return this.createPart(
      { role: "rowheader", "aria-label": `${more}. ${hint}` },
      () => (fold ? this.toggleFold() : this.run.selectTab("Steps")),
      svgElement("title", {}, hint),
      this.createNamesArea(this.bandTop, band_px - gap_px),
      svgElement("path", { class: "mpreg-loop-sign", d: fold ? sign : "" }),
      loopText("mpreg-loop-note", x + (fold ? 13 : 0), y + 4, more),
    );
  }

  /** @param {TableColumn} column */
  createBandCell(column) {
    const { band_px, gap_px, inset_px } = this.table;
    const { x, width } = column;
    const title = svgElement("title");
    const text = loopText("mpreg-loop-note", x + inset_px, this.bandTop + CELL_BASELINE, "");
    const bar = svgElement("g");
    const open = () => this.run.open(column.steps, null, column.code);
    const area = loopArea(x, this.bandTop, width, band_px - gap_px);
    const group = this.createPart({ role: "gridcell", class: "mpreg-band" }, open, title, area, text, bar);
    return { group, title, text, bar, column, key: "" };
  }

  // --- mouse and keyboard ---

  get current() {
    return this.grid[this.place[0]][this.place[1]];
  }

  /** @param {number[]} place */
  moveTo([row, column]) {
    this.current.setAttribute("tabindex", "-1");
    const last = Math.min(row, this.grid.length - 1);
    this.place = [last, Math.min(column, this.grid[last].length - 1)];
    this.current.setAttribute("tabindex", "0");
  }

  /** @param {Event} event */
  noteFocus({ target }) {
    const row = this.grid.findIndex((parts) => parts.some((part) => part === target));
    if (row < 0) return;
    this.hasMoved = true;
    this.moveTo([row, this.grid[row].indexOf(/** @type {SVGGElement} */ (target))]);
  }

  /** @param {MouseEvent} event */
  handleClick({ target }) {
    const part = target instanceof Element ? target.closest("[data-key]") : null;
    if (part) this.actions.get(part)?.();
  }

  /**
   * An arrow key at the border is left to the graph, which moves on to another box.
   *
   * @param {KeyboardEvent} event
   */
  handleKey(event) {
    const lengths = this.grid.map((parts) => parts.length);
    const next = nextCell(lengths, this.place, event.key);
    if (next) {
      this.moveTo(next);
      this.current.focus({ preventScroll: true });
      this.run.graph.revealElement(this.current);
    } else if (event.key === "Enter" || event.key === " ") this.actions.get(this.current)?.();
    else if (event.key === "f") this.toggleFold();
    else return;
    event.preventDefault();
    event.stopPropagation();
  }

  toggleFold() {
    if (this.fold) this.run.fold([this.fold.name], !this.fold.closed);
  }

  /** The cell of the step in the panel, or else the part that the keyboard has reached. */
  get attended() {
    return this.cells.find(({ step }) => step === this.openedStep)?.group ?? this.current;
  }

  get openedStep() {
    const { openedSteps } = this.run;
    return openedSteps?.length === 1 ? openedSteps[0] : null;
  }

  /**
   * The number of steps by state, if these are the steps of a column. A page has only the first of a large one.
   *
   * @param {number[]} steps
   */
  columnCounts(steps) {
    const at = this.table.columns.findIndex((column) => column.steps.join() === steps.join());
    return this.state?.counts[at];
  }

  // --- updates: only what has changed is drawn ---

  /** @param {TableState | undefined} state */
  update(state) {
    if (!state) return;
    this.state = state;
    const hasGroups = state.rows.some(({ names }) => !names[0]);
    state.rows.forEach((row, i) => {
      this.updateRow(i, row, hasGroups);
      row.cells.forEach((_, column) => {
        this.updateCell(i, column, state);
      });
    });
    state.band.forEach((cell, i) => {
      this.updateBandCell(i, cell);
    });
    setText(this.caption, state.caption);
    this.showMarked();
    // The Tab key leads to a failure first.
    const failed = this.hasMoved ? -1 : this.cells.findIndex(({ look }) => look === "failed");
    const count = this.table.columns.length;
    if (failed >= 0) this.moveTo([1 + Math.floor(failed / count), 1 + (failed % count)]);
  }

  /**
   * @param {number} position
   * @param {TableRow} row
   * @param {boolean} hasGroups Whether the items of an outer loop are set apart.
   */
  updateRow(position, { title, names }, hasGroups) {
    const row = this.rows[position];
    if (row.key === title) return;
    row.key = title;
    setText(row.title, title);
    row.header.setAttribute("aria-label", title);
    row.rule.style.display = hasGroups && position && names[0] ? "" : "none";
    names.forEach((name, i) => {
      setText(row.names[i], name);
    });
  }

  /**
   * @param {number} position
   * @param {number} column
   * @param {TableState} state
   */
  updateCell(position, column, { rows, retried, warned }) {
    const cell = this.rows[position].cells[column];
    const [step, look, text, end_px, shade] = rows[position].cells[column];
    const result = rows[position].results[column];
    const progress = this.run.state.progress[step];
    const [isRetried, hasWarned] = [retried.includes(step), warned.includes(step)];
    const facts = [look, text !== look && text, progress?.text, isRetried && "retried", hasWarned && "has warned"];
    const label = `${cell.column.code}, ${rows[position].title}: ${facts.filter(Boolean).join(", ")}`;
    const key = `${step} ${label} ${shade} ${progress?.share} ${result}`;
    if (cell.key === key) return;
    Object.assign(cell, { key, step, look });
    cell.group.setAttribute("class", `mpreg-cell mpreg-${look}`);
    cell.group.setAttribute("aria-label", label);
    cell.group.style.setProperty("--shade", String(shade));
    cell.mark.setAttribute("d", this.run.scene.marks[look]);
    cell.share.setAttribute("width", String((progress?.share ?? 0) * (cell.column.width - 6)));
    cell.flags.replaceChildren(...cellFlags(cell.column, cell.y, isRetried, hasWarned));
    setText(cell.title, result ? `${label}. Result: ${result}` : label);
    setText(cell.result, result);
    if (result) cell.text.after(cell.result);
    else cell.result.remove();
    cell.text.setAttribute("x", String(cell.column.x + end_px));
    setText(cell.text, text);
  }

  /**
   * @param {number} position
   * @param {BandCell} band
   */
  updateBandCell(position, { text, counts }) {
    const cell = this.band[position];
    const parts = Object.entries(counts);
    const label = `${cell.column.code}, other items, ${countsText(new Map(parts))}`;
    if (cell.key === label + text) return;
    cell.key = label + text;
    cell.group.setAttribute("aria-label", label);
    setText(cell.title, label);
    setText(cell.text, text);
    const total = parts.reduce((sum, [, count]) => sum + count, 0);
    const each_px = (cell.column.width - LEAST_PART_PX * parts.length) / total;
    let { x } = cell.column;
    cell.bar.replaceChildren();
    for (const [look, count] of parts) {
      const width = LEAST_PART_PX + count * each_px;
      const place = { x, y: this.bandTop + 20, width, height: 6 };
      cell.bar.append(svgElement("rect", { class: `mpreg-band-part mpreg-${look}`, ...place }));
      x += width;
    }
  }

  /** Marks the cell that is opened, and those on the critical path. */
  showMarked() {
    for (const { group, step } of this.cells) {
      group.classList.toggle("mpreg-cell-opened", step === this.openedStep);
      group.classList.toggle("mpreg-cell-critical", this.critical.has(step));
    }
  }

  tick() {
    for (const { look, step, text } of this.cells) {
      if (look === "running") setText(text, formatClock(this.run.elapsed_s(step)));
    }
  }
}

/**
 * @param {string} className
 * @param {number} x
 * @param {number} y
 * @param {string} text
 */
function loopText(className, x, y, text) {
  return svgElement("text", { class: className, x, y }, text);
}

/**
 * The part of a heading or a name that can be clicked.
 *
 * @param {number} x
 * @param {number} y
 * @param {number} width
 * @param {number} height
 */
function loopArea(x, y, width, height) {
  return svgElement("rect", { class: "mpreg-loop-area", x, y, width, height, rx: 4 });
}

/**
 * An amber corner for a step that was retried, and an exclamation mark for one that has warned.
 *
 * @param {TableColumn} column
 * @param {number} y
 * @param {boolean} isRetried
 * @param {boolean} hasWarned
 */
function cellFlags({ x, width }, y, isRetried, hasWarned) {
  const flags = [];
  if (isRetried) flags.push(svgElement("path", { class: "mpreg-cell-flag", d: `M${x + width - 8} ${y}h8v8Z` }));
  if (hasWarned) {
    flags.push(svgElement("circle", { class: "mpreg-cell-flag", cx: x + 1, cy: y + 2, r: 5 }));
    flags.push(svgElement("path", { d: `M${x + 1} ${y - 1}v3.5m0 1.1v1.4` }));
  }
  return flags;
}
