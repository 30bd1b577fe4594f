// @ts-check
// The tabs with tables: the steps of a run and its events.

import { createButton, createTable, element, setText, statusMark, withoutMarks } from "./dom.js";
import { matcher } from "./steps.js";
import { failureText, formatClock, formatDuration, formatKnownDuration } from "./text.js";

/** @import { EventRow, StepStatus } from "./run_messages.d.ts" */
/** @import { RunView } from "./run_view.js" */

const EVENT_COLUMNS = ["Time", "What", "Step", "Node", ""];
// The rows are laid out by their content, and may be updated ten times a second.
const PAGE_ROWS = 200;
const MAX_ERROR_LENGTH = 200;

/**
 * The columns after the name of a step. Those that are empty in all rows are hidden.
 *
 * @type {{ name: string, kind: string, text: (run: RunView, step: number) => string }[]}
 */
const STEP_COLUMNS = [
  { name: "Status", kind: "", text: (run, step) => run.state.steps.status[step] },
  { name: "Waits for", kind: "", text: (run, step) => run.detail.steps[step]?.waits_for ?? "" },
  { name: "Result", kind: "", text: (run, step) => run.detail.steps[step]?.instead ?? "" },
  { name: "Function", kind: "", text: (run, step) => run.scene.steps[step].function },
  { name: "Node", kind: "", text: (run, step) => run.state.steps.node[step] ?? "" },
  { name: "Resources", kind: "", text: (run, step) => run.scene.steps[step].resources.join(", ") },
  { name: "Attempts", kind: "mpreg-number", text: (run, step) => attemptsText(run.state.steps.attempts[step]) },
  { name: "Waited", kind: "mpreg-number", text: (run, step) => formatKnownDuration(run.state.steps.queued_s[step]) },
  { name: "Ran", kind: "mpreg-number", text: ranText },
  { name: "Why", kind: "mpreg-long", text: (run, step) => withoutMarks(run.detail.steps[step]?.why ?? "") },
  { name: "Error", kind: "mpreg-long", text: errorText },
];

/** @param {number} attempts */
function attemptsText(attempts) {
  return attempts > 1 ? String(attempts) : "";
}

/**
 * @param {RunView} run
 * @param {number} step
 */
function ranText(run, step) {
  const { status, ran_s } = run.state.steps;
  return status[step] === "running" ? formatClock(run.elapsed_s(step)) : formatKnownDuration(ran_s[step]);
}

/**
 * @param {RunView} run
 * @param {number} step
 */
function errorText(run, step) {
  const { failure, because } = run.detail.steps[step] ?? {};
  if (failure) return failureText(failure).slice(0, MAX_ERROR_LENGTH);
  return because ? `needs ${because}` : "";
}

export class StepsTab {
  /** @param {RunView} run */
  constructor(run) {
    this.run = run;
    /** @type {Map<number, ReturnType<StepsTab["createRow"]>>} The rows on the page, by their steps. */
    this.rows = new Map();
    this.limit = PAGE_ROWS;
    const filter = () => {
      this.limit = PAGE_ROWS;
      this.update();
      this.page.scrollTop = 0;
    };
    this.filter = element("input", {
      class: "mpreg-input",
      type: "search",
      placeholder: "Filter by name, status, node or error",
      "aria-label": "Filter the steps",
      spellcheck: "false",
      oninput: filter,
    });
    this.count = element("span", { class: "mpreg-muted", role: "status" });
    this.table = createTable(
      "mpreg-steps",
      ["", "Step", ...STEP_COLUMNS.map(({ name }) => name)],
      [false, false, ...STEP_COLUMNS.map(({ kind }) => kind === "mpreg-number")],
      [],
    );
    this.more = createButton("mpreg-button mpreg-small-button mpreg-more", "Show more", () => {
      this.limit *= 5;
      this.update();
    });
    this.page = element("div", { class: "mpreg-page mpreg-flush mpreg-filtered" }, this.table, this.more);
    this.element = element("div", {}, element("div", { class: "mpreg-filter" }, this.filter, this.count), this.page);
  }

  /** @param {number} step */
  createRow(step) {
    const mark = element("td");
    const cells = STEP_COLUMNS.map(({ kind }) => element("td", { class: kind || null }));
    const row = element(
      "tr",
      {},
      mark,
      element("td", { class: "mpreg-name" }, this.run.createStepLink(step)),
      ...cells,
    );
    return { element: row, mark, cells, status: /** @type {StepStatus | null} */ (null) };
  }

  /** The steps that the filter accepts. */
  matchingSteps() {
    const { steps } = this.run.scene;
    const all = steps.map((_, step) => step);
    if (!this.filter.value.trim()) return all;
    const matches = matcher(this.filter.value);
    const columns = STEP_COLUMNS.filter(({ kind }) => kind !== "mpreg-number");
    return all.filter((step) => matches([steps[step].name, ...columns.map(({ text }) => text(this.run, step))]));
  }

  update() {
    const { scene, state } = this.run;
    const matching = this.matchingSteps();
    const shown = matching.slice(0, this.limit);
    if (shown.join() !== [...this.rows.keys()].join()) {
      this.rows = new Map(shown.map((step) => [step, this.rows.get(step) ?? this.createRow(step)]));
      this.table.tBodies[0].replaceChildren(...[...this.rows.values()].map((row) => row.element));
    }
    for (const [step, row] of this.rows) {
      const status = state.steps.status[step];
      if (row.status !== status) row.mark.replaceChildren(statusMark(scene.marks, status));
      row.status = status;
    }
    STEP_COLUMNS.forEach(({ text }, column) => {
      const texts = shown.map((step) => text(this.run, step));
      const isEmpty = !texts.some(Boolean);
      this.table.rows[0].cells[column + 2].hidden = isEmpty;
      [...this.rows.values()].forEach(({ cells }, i) => {
        setText(cells[column], texts[i]);
        cells[column].hidden = isEmpty;
      });
    });
    const [visible, found, total] = [shown, matching, scene.steps].map(({ length }) => length.toLocaleString("en"));
    const first = shown.length < matching.length ? `, the first ${visible} are shown` : "";
    const noun = scene.steps.length === 1 ? "step" : "steps";
    setText(this.count, `${found === total ? "" : `${found} of `}${total} ${noun}${first}`);
    this.more.hidden = !first;
  }

  tick() {
    const column = STEP_COLUMNS.findIndex(({ text }) => text === ranText);
    for (const [step, row] of this.rows) {
      if (row.status === "running") setText(row.cells[column], ranText(this.run, step));
    }
  }
}

export class EventsTab {
  /** @param {RunView} run */
  constructor(run) {
    this.run = run;
    this.element = element("div", { class: "mpreg-page mpreg-flush" });
    /** @type {EventRow[] | null | undefined} */
    this.shown = undefined;
  }

  update() {
    const { events, earlier_events } = this.run.detail;
    if (this.shown === events) return;
    this.shown = events;
    if (!events) {
      this.element.replaceChildren(this.run.createPending());
      return;
    }
    const { scrollTop, clientHeight, scrollHeight } = this.element;
    const wasAtEnd = scrollTop + clientHeight >= scrollHeight - 4;
    const rows = events.map((event) => this.createRow(event));
    this.element.replaceChildren();
    if (earlier_events) {
      const text = `${earlier_events.toLocaleString("en")} earlier events are not shown: run.events() has all.`;
      this.element.append(element("p", { class: "mpreg-muted mpreg-earlier" }, text));
    }
    this.element.append(createTable("mpreg-steps mpreg-events", EVENT_COLUMNS, [true], rows));
    // New events stay in sight during a run, unless the user has scrolled back.
    if (wasAtEnd && this.run.state.status === "running") this.element.scrollTop = this.element.scrollHeight;
  }

  /** @param {EventRow} event */
  createRow({ at_s, what, step, node, text }) {
    const index = this.run.index.stepOf.get(step);
    return element(
      "tr",
      {},
      element("td", { class: "mpreg-number" }, formatDuration(at_s)),
      element("td", {}, what),
      element("td", {}, index === undefined ? null : this.run.createStepLink(index)),
      element("td", {}, node),
      element("td", { title: text }, text),
    );
  }
}
