// @ts-check
// The tabs with tables: the steps of a run and its events.

import { createButton, createTable, element, permanent, redraw, setText, statusMark, withoutMarks } from "./dom.js";
import { matcher, sortSteps } from "./steps.js";
import { capitalized, failureText, formatClock, formatDuration, formatKnownDuration } from "./text.js";

/** @import { EventRow, StepStatus } from "./run_messages.d.ts" */
/** @import { RunView } from "./run_view.js" */

// The rows are laid out by their content, and may be updated ten times a second.
const PAGE_ROWS = 200;
const MAX_ROWS = 5000;
const TYPING_MS = 250;
const MAX_ERROR_LENGTH = 200;

/**
 * The columns after the name of a step. Those that are empty in all rows are hidden. For large runs, Python filters
 * and sorts by the same names: see step_pages.py.
 *
 * @type {{ name: string, kind: string, text: (run: RunView, step: number) => string }[]}
 */
const STEP_COLUMNS = [
  { name: "Status", kind: "", text: (run, step) => run.state.steps.status[step] },
  { name: "Waits for", kind: "", text: (run, step) => run.detail.steps[step]?.waits_for ?? "" },
  { name: "Result", kind: "", text: (run, step) => run.detail.steps[step]?.instead ?? "" },
  { name: "Function", kind: "", text: (run, step) => run.index.plans[step].function },
  { name: "Node", kind: "", text: (run, step) => run.state.steps.node[step] ?? "" },
  { name: "Resources", kind: "", text: (run, step) => run.index.plans[step].resources.join(", ") },
  { name: "Attempts", kind: "mpreg-number", text: (run, step) => attemptsText(run.state.steps.attempts[step]) },
  { name: "Queued", kind: "mpreg-number", text: (run, step) => formatKnownDuration(run.state.steps.queued_s[step]) },
  { name: "Ran", kind: "mpreg-number", text: ranText },
  {
    name: "Memory",
    kind: "mpreg-number",
    text: (run, step) => new Map(run.detail.steps[step]?.usage).get("Memory") ?? "",
  },
  { name: "Why", kind: "mpreg-long", text: (run, step) => withoutMarks(run.detail.steps[step]?.why ?? "") },
  { name: "Error", kind: "mpreg-long", text: errorText },
];

/**
 * What the columns are sorted by, unless it is their text.
 *
 * @type {Record<string, (run: RunView, step: number) => number | null | undefined>}
 */
const SORT_VALUES = {
  Step: (_, step) => step,
  Attempts: (run, step) => run.state.steps.attempts[step],
  Queued: (run, step) => run.state.steps.queued_s[step],
  Ran: (run, step) => (run.state.steps.status[step] === "running" ? run.elapsed_s(step) : run.state.steps.ran_s[step]),
  Memory: (run, step) => run.detail.steps[step]?.memory_bytes,
};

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
    this.order = "Step";
    this.descending = false;
    this.typingTimer = 0;
    const filter = () => {
      clearTimeout(this.typingTimer);
      this.typingTimer = setTimeout(() => run.look(), TYPING_MS);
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
    for (const heading of [...this.table.rows[0].cells].slice(1)) {
      const name = heading.textContent ?? "";
      const text = name.replace("Step", capitalized(run.scene.noun));
      heading.replaceChildren(
        createButton("mpreg-sort", text, () => this.sortBy(heading, name), { title: `Sort by ${text}` }),
      );
    }
    this.more = createButton("mpreg-button mpreg-small-button mpreg-more", "Show more", () => {
      this.limit *= 5;
      run.look();
      this.update();
    });
    this.page = element("div", { class: "mpreg-page mpreg-flush mpreg-filtered" }, this.table, this.more);
    this.element = element("div", {}, element("div", { class: "mpreg-filter" }, this.filter, this.count), this.page);
  }

  get wanted() {
    const { order, descending, limit } = this;
    return this.run.isLarge ? { query: { words: this.filter.value, order, descending, limit } } : {};
  }

  /**
   * Sorts by a column, the largest numbers first. A second click reverses the order.
   *
   * @param {HTMLElement} heading
   * @param {string} name
   */
  sortBy(heading, name) {
    this.descending = name === this.order ? !this.descending : heading.classList.contains("mpreg-number");
    this.order = name;
    for (const other of this.table.rows[0].cells) other.removeAttribute("aria-sort");
    heading.setAttribute("aria-sort", this.descending ? "descending" : "ascending");
    this.run.look();
    this.update();
    this.page.scrollTop = 0;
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
    return { element: permanent(row), mark, cells, status: /** @type {StepStatus | null} */ (null) };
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

  /** The steps to show, and how many match. null until Python has sent them. */
  currentPage() {
    if (this.run.isLarge) return this.run.detail.page;
    const read = SORT_VALUES[this.order] ?? STEP_COLUMNS.find(({ name }) => name === this.order)?.text;
    const steps = sortSteps(this.matchingSteps(), (step) => read(this.run, step), this.descending);
    return { rows: steps.slice(0, this.limit), matching: steps.length };
  }

  update() {
    const { scene, state } = this.run;
    const page = this.currentPage();
    const { rows: shown, matching } = page ?? { rows: [], matching: 0 };
    if (shown.join() !== [...this.rows.keys()].join()) {
      this.rows = new Map(shown.map((step) => [step, this.rows.get(step) ?? this.createRow(step)]));
      redraw(this.table.tBodies[0], ...[...this.rows.values()].map((row) => row.element));
    }
    for (const [step, row] of this.rows) {
      const status = state.steps.status[step];
      if (row.status !== status) row.mark.replaceChildren(statusMark(scene.marks, status));
      row.status = status;
    }
    STEP_COLUMNS.forEach(({ name, text }, column) => {
      const texts = shown.map((step) => text(this.run, step));
      const mayHaveValues = name === this.order || (name === "Memory" && this.run.detail.has_memory);
      const isEmpty = !texts.some(Boolean) && !mayHaveValues;
      this.table.rows[0].cells[column + 2].hidden = isEmpty;
      [...this.rows.values()].forEach(({ cells }, i) => {
        setText(cells[column], texts[i]);
        cells[column].hidden = isEmpty;
      });
    });
    const count = scene.nodes.reduce((sum, box) => sum + box.count, 0);
    const [visible, found, total] = [shown.length, matching, count].map((number) => number.toLocaleString("en"));
    const first = shown.length < matching ? `, the first ${visible} are shown` : "";
    const text = `${found === total ? "" : `${found} of `}${total} ${scene.noun}${count === 1 ? "" : "s"}${first}`;
    const note = this.run.detail.page?.note;
    setText(this.count, page ? [text, note].filter(Boolean).join(". ") : "Waiting for the kernel…");
    this.more.hidden = !first || this.limit >= MAX_ROWS;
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
      redraw(this.element, this.run.createPending());
      return;
    }
    const { scrollTop, clientHeight, scrollHeight } = this.element;
    const wasAtEnd = scrollTop + clientHeight >= scrollHeight - 4;
    const rows = events.map((event, i) => this.createRow(event, earlier_events + i));
    const code = this.run.scene.noun === "step" ? "run.events()" : "%mpreg run --only events";
    const text = `${earlier_events.toLocaleString("en")} earlier events are not shown: ${code} has all.`;
    const note = earlier_events ? element("p", { class: "mpreg-muted mpreg-earlier" }, text) : null;
    const columns = ["Time", "What", capitalized(this.run.scene.noun), "Node", ""];
    redraw(this.element, note, createTable("mpreg-steps mpreg-events", columns, [true], rows));
    // New events stay in sight during a run, unless the user has scrolled back.
    if (wasAtEnd && this.run.state.status === "running") this.element.scrollTop = this.element.scrollHeight;
  }

  /**
   * @param {EventRow} event
   * @param {number} number Its place among all events of the run.
   */
  createRow({ at_s, what, step, node, text }, number) {
    const index = this.run.index.stepOf.get(step);
    return element(
      "tr",
      { "data-key": `event ${number}` },
      element("td", { class: "mpreg-number" }, formatDuration(at_s)),
      element("td", {}, what),
      element("td", {}, index === undefined ? null : this.run.createStepLink(index)),
      element("td", {}, node),
      element("td", { title: text }, text),
    );
  }
}
