// @ts-check
// The tables of the tab Results, with a row for each item. Python filters and sorts: see view/summaries/item_tables.py.

import { createButton, createTable, element, setText, statusMark } from "./dom.js";
import { tableText } from "./text.js";

/** @import { ItemPage } from "./run_messages.d.ts" */
/** @import { RunView } from "./run_view.js" */

const FIRST_ITEMS = 200;
const MOST_ITEMS = 5000;
const REFRESH_MS = 1000;

export class ItemTables {
  /**
   * @param {RunView} run
   * @param {() => void} onChange Called after each answer of the kernel.
   * @param {(read: () => string) => HTMLElement} createCopy
   */
  constructor(run, onChange, createCopy) {
    this.run = run;
    this.onChange = onChange;
    this.createCopy = createCopy;
    this.element = element("div", { class: "mpreg-item-tables" });
    /** @type {Map<string, ItemTable>} */
    this.tables = new Map();
    /** The state of the run and the queries of the last request. */
    this.asked = "";
    /** Whether the user waits for the first rows, or for those of a new query. */
    this.isUrgent = true;
    this.isWaiting = false;
    this.error = "";
    this.timer = 0;
  }

  /** Asks for new rows. While the run goes on, it does so at most once in a second. */
  update() {
    if (this.isUrgent || this.run.state.status !== "running") this.request();
    else this.timer ||= setTimeout(() => this.request(), REFRESH_MS);
  }

  request() {
    clearTimeout(this.timer);
    this.timer = 0;
    const { actions, isDisconnected, runCount, state } = this.run;
    const queries = Object.fromEntries([...this.tables].map(([name, table]) => [name, table.query]));
    const asked = JSON.stringify([runCount, state.status, state.counts, state.headline, queries]);
    if (this.isWaiting || this.asked === asked || isDisconnected || !actions.includes("items")) return;
    this.asked = asked;
    this.isUrgent = false;
    this.isWaiting = true;
    this.run.request({ kind: "items", queries }, ({ isWaiting, items, error }) => {
      if (isWaiting) return;
      this.isWaiting = false;
      this.error = error ?? "";
      if (items) this.show(items);
      this.onChange();
      // The user may have typed on, or the run may have ended.
      if (this.element.offsetParent) this.update();
    });
  }

  /** @param {ItemPage[]} pages */
  show(pages) {
    const before = this.tables;
    this.tables = new Map(pages.map(({ name }) => [name, before.get(name) ?? new ItemTable(name, this)]));
    for (const page of pages) this.tables.get(page.name)?.show(page);
    // The filter would lose the focus if its table were inserted again.
    if ([...before.keys()].join() !== [...this.tables.keys()].join())
      this.element.replaceChildren(...[...this.tables.values()].map((table) => table.element));
    if (pages.some((page) => page.is_loading)) this.asked = "";
  }
}

class ItemTable {
  /**
   * @param {string} name
   * @param {ItemTables} owner
   */
  constructor(name, owner) {
    this.owner = owner;
    this.query = { words: "", order: "#", descending: false, limit: FIRST_ITEMS };
    this.shown = "";
    this.copied = "";
    /** @type {HTMLInputElement} */
    const filter = element("input", {
      class: "mpreg-input",
      type: "search",
      placeholder: "Filter by text or column=value",
      "aria-label": `Filter ${name}`,
      spellcheck: "false",
      oninput: () => this.change({ words: filter.value }),
    });
    this.note = element("span", { class: "mpreg-muted", role: "status" });
    this.body = element("div", { class: "mpreg-wide" });
    this.more = createButton("mpreg-button mpreg-small-button", "Show more", () =>
      this.change({ limit: 5 * this.query.limit }),
    );
    const copy = owner.createCopy(() => this.copied);
    const head = element("div", { class: "mpreg-head" }, element("b", {}, name), this.note, filter, copy);
    this.element = element("section", { class: "mpreg-items" }, head, this.body, this.more);
  }

  /** @param {Partial<ItemTable["query"]>} changes */
  change(changes) {
    this.query = { ...this.query, ...changes };
    this.owner.isUrgent = true;
    this.owner.request();
  }

  /** @param {ItemPage} page */
  show(page) {
    const shown = JSON.stringify([page, this.query.order, this.query.descending]);
    if (this.shown === shown) return;
    this.shown = shown;
    const { columns, numeric, rows } = page;
    const { run } = this.owner;
    const lines = rows.map(({ step, status, texts }) => {
      const cells = texts.map((text, i) =>
        element(
          "td",
          { class: numeric[i] ? "mpreg-number" : null, title: text },
          i ? text : run.createStepLink(step, text),
        ),
      );
      return element("tr", {}, element("td", {}, statusMark(run.scene.marks, status)), ...cells);
    });
    const table = createTable("", ["", ...columns], [false, ...numeric], lines);
    const buttons = columns.map((name, i) => this.createSortButton(table.rows[0].cells[i + 1], name, numeric[i]));
    const focused = this.body.querySelector(".mpreg-sort:focus")?.textContent;
    this.body.replaceChildren(table);
    buttons.find((button) => button.textContent === focused)?.focus({ preventScroll: true });
    setText(this.note, page.note);
    this.more.hidden = !page.has_more || this.query.limit >= MOST_ITEMS;
    this.copied = tableText([columns, ...rows.map((row) => row.texts)]);
  }

  /**
   * The first click puts the largest numbers first, and a second one reverses the order.
   *
   * @param {HTMLElement} heading
   * @param {string} name
   * @param {boolean} isNumeric
   */
  createSortButton(heading, name, isNumeric) {
    const sort = () => {
      const { order, descending } = this.query;
      this.change({ order: name, descending: name === order ? !descending : isNumeric });
    };
    const button = createButton("mpreg-sort", name, sort, { title: `Sort by ${name}` });
    heading.replaceChildren(button);
    if (name === this.query.order)
      heading.setAttribute("aria-sort", this.query.descending ? "descending" : "ascending");
    return button;
  }
}
