// @ts-check
// The tab Results: the variables of the cell, and the chosen one. The kernel sends both on request: see
// view/reports/results_tab.py. Without a kernel, the tab lists the results whose previews are in the state of the widget.

import { createButton, element, redraw, statusMark } from "./dom.js";
import { ItemTable } from "./item_tables.js";
import { copyButton, createError, createRendered, createResult } from "./results.js";
import { previewText } from "./text.js";
import { ValueTable } from "./value_table.js";

/** @import { Child } from "./dom.js" */
/** @import { Excerpt, ResultsPage, RunDetail, Variable } from "./run_messages.d.ts" */
/** @import { RunView } from "./run_view.js" */

const REFRESH_MS = 1000;
const TALLEST_HTML_PX = 1600;

/** Asks the kernel for pages, one at a time. While the run goes on, it does so at most once in a second. */
export class ResultsRequests {
  /**
   * @param {RunView} run
   * @param {() => object} readQuery
   * @param {(page: ResultsPage | undefined) => boolean} onAnswer Returns whether the tab is still visible.
   */
  constructor(run, readQuery, onAnswer) {
    this.run = run;
    this.readQuery = readQuery;
    this.onAnswer = onAnswer;
    /** The state of the run and the query of the last request. */
    this.asked = "";
    /** Whether the user waits for the first page, or for that of a new query. */
    this.isUrgent = true;
    this.isWaiting = false;
    this.version = "";
    this.error = "";
    this.timer = 0;
  }

  update() {
    if (this.isUrgent || this.run.state.status !== "running") this.request();
    else this.timer ||= setTimeout(() => this.request(), REFRESH_MS);
  }

  request() {
    clearTimeout(this.timer);
    this.timer = 0;
    const { actions, isDisconnected, runCount, state } = this.run;
    const query = this.readQuery();
    const asked = JSON.stringify([runCount, state.status, state.counts, state.headline, query]);
    if (this.isWaiting || this.asked === asked || isDisconnected || !actions.includes("items")) return;
    this.asked = asked;
    this.isUrgent = false;
    this.isWaiting = true;
    this.run.request({ kind: "items", query: { ...query, version: this.version } }, ({ isWaiting, page, error }) => {
      if (isWaiting) return;
      this.isWaiting = false;
      this.error = error ?? "";
      if (page?.is_loading) this.asked = "";
      // The user may have typed on, or the run may have ended.
      if (this.onAnswer(page)) this.update();
    });
  }
}

export class ResultsTab {
  /** @param {RunView} run */
  constructor(run) {
    this.run = run;
    this.errors = element("div", { class: "mpreg-errors" });
    this.list = element("div", {
      class: "mpreg-variables",
      role: "listbox",
      "aria-label": "Variables",
      onkeydown: (event) => this.handleKey(event),
    });
    this.value = element("div", { class: "mpreg-value" });
    const browser = element("div", { class: "mpreg-browser" }, this.list, this.value);
    this.element = element("div", { class: "mpreg-results" }, this.errors, browser);
    /** The variable that the user has chosen. Empty: the kernel chooses. */
    this.key = "";
    this.firstRow = 0;
    /** @type {ResultsPage | null} The last answer. */
    this.page = null;
    /** @type {HTMLElement | null} The last value that was received, unless it is a fan-out. */
    this.section = null;
    /** @type {Map<string, ItemTable>} Each keeps its filter, its order and its chart. */
    this.tables = new Map();
    /** @type {Map<string, ValueTable>} */
    this.valueTables = new Map();
    /** @type {string[]} The keys of the variables in the list. */
    this.listed = [];
    this.shownList = "";
    /** @type {RunDetail | null} */
    this.shownDetail = null;
    this.shownFacts = "";
    this.shownErrors = "";
    this.requests = new ResultsRequests(
      run,
      () => ({
        key: this.key,
        first_row: this.firstRow,
        items: this.tables.get(this.key)?.query,
        table: this.valueTables.get(this.key)?.query,
      }),
      (page) => {
        if (page) this.take(page);
        this.show();
        return this.element.offsetParent !== null;
      },
    );
  }

  update() {
    this.requests.update();
    this.show();
  }

  /**
   * @param {string} key
   * @param {number} firstRow
   */
  choose(key, firstRow = 0) {
    this.key = key;
    this.firstRow = firstRow;
    this.requests.isUrgent = true;
    this.update();
  }

  /** @param {ResultsPage} page */
  take(page) {
    this.page = page;
    const variable = page.variables.find(({ key }) => key === page.key);
    const name = variable?.name ?? page.key;
    if (page.items) {
      const table = this.tables.get(page.key) ?? new ItemTable(this.run, page.key, name, () => this.choose(page.key));
      this.tables.set(page.key, table);
      table.show(page.items, page.chart);
      if (page.version !== this.requests.version || !page.version) table.showFigures(page.figures);
    } else if (variable && (page.value || page.note)) {
      this.section = this.drawValue(variable, page.value, page.note);
    }
    this.requests.version = page.version;
  }

  show() {
    const { actions, detail, isDisconnected, panel, state } = this.run;
    const { page } = this;
    const { error, isWaiting } = this.requests;
    const facts = [state.status, panel.answerCount, isDisconnected, isWaiting, error, this.key].join();
    const isChanged = this.shownDetail !== detail || this.shownFacts !== facts;
    this.shownDetail = detail;
    this.shownFacts = facts;
    const errors = JSON.stringify([
      detail.failures,
      state.status,
      panel.answerCount,
      isDisconnected,
      this.run.runCount,
    ]);
    if (this.shownErrors !== errors) redraw(this.errors, ...this.createErrors());
    this.shownErrors = errors;

    const saved = detail.results.map(savedVariable);
    const isLive = actions.includes("items") && !isDisconnected && !error;
    const variables = page?.variables ?? (isLive ? [] : saved);
    const key = this.key || (page?.key ?? saved.at(-1)?.key ?? "");
    this.showList(variables, key, page?.omitted ?? 0);
    const received = page?.items ? this.tables.get(page.key)?.element : page?.key ? this.section : null;
    this.value.classList.toggle("mpreg-stale", isLive && page !== null && page.key !== key);
    if (received && (page?.key === key || isLive) && (!error || isDisconnected)) {
      redraw(this.value, received);
    } else if (isChanged) redraw(this.value, ...this.createFallback(isLive ? "" : key));
  }

  /**
   * What is shown in place of a value from the kernel.
   *
   * @param {string} key
   */
  createFallback(key) {
    const { detail, disconnectedText, isDisconnected, state } = this.run;
    const { error, isWaiting } = this.requests;
    const result = detail.results.find((each) => each.key === key);
    const parts = result ? [createResult(this.run, result)] : [];
    if (error && !isDisconnected) parts.push(element("p", { class: "mpreg-error" }, error));
    if (parts.length) return parts;
    if (isDisconnected) return [element("p", { class: "mpreg-muted" }, disconnectedText)];
    if (isWaiting || detail.withholds_results) return [this.run.createPending()];
    const text = state.status === "running" ? "Results appear here as steps end." : "No results.";
    return detail.failures.length ? [] : [element("p", { class: "mpreg-muted" }, text)];
  }

  // --- the list ---

  /**
   * @param {Variable[]} variables
   * @param {string} chosen
   * @param {number} omitted
   */
  showList(variables, chosen, omitted) {
    this.list.hidden = variables.length < 2;
    const shown = JSON.stringify([variables, chosen, omitted]);
    if (this.shownList === shown) return;
    this.shownList = shown;
    this.listed = variables.map(({ key }) => key);
    const buttons = variables.map((variable) => this.createEntry(variable, variable.key === chosen));
    const rest = omitted ? element("p", { class: "mpreg-muted" }, `and ${omitted.toLocaleString("en")} more`) : null;
    redraw(this.list, ...buttons, rest);
  }

  /**
   * @param {Variable} variable
   * @param {boolean} isChosen
   */
  createEntry({ key, name, status, type_name, size }, isChosen) {
    const hasValue = Boolean(type_name || size);
    const button = createButton("mpreg-variable", "", () => this.choose(key), {
      role: "option",
      "aria-selected": String(isChosen),
      tabindex: isChosen ? 0 : -1,
      "data-key": `variable ${key}`,
    });
    button.append(
      statusMark(this.run.scene.marks, status),
      element("b", { title: name }, name),
      element("span", { class: "mpreg-variable-type", title: type_name }, hasValue ? type_name : status),
      element("span", { class: "mpreg-variable-size", title: size }, size),
    );
    return button;
  }

  /** @param {KeyboardEvent} event */
  handleKey(event) {
    const keys = this.listed;
    const buttons = [...this.list.querySelectorAll("button")];
    const current = buttons.indexOf(/** @type {HTMLButtonElement} */ (event.target));
    const [before, after] = [current - 1, current + 1];
    const moves = {
      ArrowUp: before,
      ArrowLeft: before,
      ArrowDown: after,
      ArrowRight: after,
      Home: 0,
      End: keys.length - 1,
    };
    const next = moves[/** @type {keyof typeof moves} */ (event.key)];
    if (next === undefined) return;
    event.preventDefault();
    if (!(next in keys)) return;
    this.choose(keys[next]);
    buttons[next].focus();
  }

  // --- a value ---

  /**
   * @param {Variable} variable
   * @param {Excerpt | null} value
   * @param {string} note Why there is no value.
   */
  drawValue({ key, name, step }, value, note) {
    const preview = value?.preview;
    const hasTable = Boolean(preview?.rows.length || preview?.columns.length);
    const table = this.valueTables.get(key) ?? new ValueTable(this.run, key, name, (row) => this.choose(key, row));
    this.valueTables.set(key, table);
    const copy = preview && (hasTable || !value.image) ? copyButton(() => previewText(preview)) : null;
    const about = [value?.type_name, preview?.note];
    redraw(
      table.head,
      element("b", {}, name),
      element("span", { class: "mpreg-muted" }, about.filter(Boolean).join(", ")),
      step === null ? null : this.run.createStepLink(step, "Open its step"),
      ...(value?.can_select ? table.tools : [copy]),
    );
    /** @type {Child[]} */
    const parts = [];
    if (value?.image || value?.html) {
      const shown = createRendered(value, this.run.root, TALLEST_HTML_PX);
      shown.classList.toggle("mpreg-pixels", !value.is_rich);
      parts.push(shown);
    }
    if (value && preview && hasTable) parts.push(table.createRows(value, preview));
    else if (preview && !parts.length) {
      parts.push(element("pre", { class: "mpreg-text" }, preview.text));
      if (preview.cut) parts.push(element("p", { class: "mpreg-muted" }, "Only the beginning is shown."));
    }
    const body = element("div", { class: value?.image && hasTable ? "mpreg-matrix" : null }, ...parts);
    const remark = element("p", { class: "mpreg-muted" }, note || value?.note);
    redraw(table.element, table.head, body, remark);
    return table.element;
  }

  createErrors() {
    const { detail, panel, scene } = this.run;
    const sections = detail.failures.flatMap(({ steps: [step], others }) => {
      const failure = detail.steps[step]?.failure;
      if (!failure) return [];
      const name = element("b", {}, this.run.index.plans[step]?.name);
      const heading = element("div", { class: "mpreg-head" }, statusMark(scene.marks, "failed"), name);
      return [element("section", { class: "mpreg-result" }, heading, ...createError(failure, others))];
    });
    return sections.length ? [panel.createRerunFailed(), ...sections] : [];
  }
}

/**
 * @param {RunDetail["results"][number]} result
 * @returns {Variable}
 */
function savedVariable({ key, name, preview }) {
  return { key, name, status: "done", type_name: preview.type_name, size: preview.note, step: null };
}
