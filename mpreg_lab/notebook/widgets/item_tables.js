// @ts-check
// A fan-out in the tab Results: a table with a row for each item, and its chart. Python filters and sorts: see
// view/summaries/item_tables.py.

import { createButton, createTable, element, permanent, redraw, setText, statusMark, svgElement } from "./dom.js";
import { createRendered } from "./results.js";
import { SweepPlot } from "./sweep_chart.js";
import { createExportTools, createRowFilter, makeSortable } from "./table_tools.js";

/** @import { ItemFigure, ItemPage, Spread, SweepChart } from "./run_messages.d.ts" */
/** @import { RunView } from "./run_view.js" */
/** @import { ChartQuery } from "./sweep_chart.js" */

const FIRST_ITEMS = 200;
const MOST_ITEMS = 5000;

/**
 * The histogram in the heading of a column, with the least and the greatest number.
 *
 * @param {Spread} spread
 */
export function createSpread({ counts, least, most }) {
  const highest = Math.max(...counts);
  const bars = counts.map((count, i) => (count ? `M${i} 1h.85v${-Math.max(0.08, count / highest)}h-.85z` : ""));
  const picture = svgElement(
    "svg",
    { viewBox: `0 0 ${counts.length} 1`, preserveAspectRatio: "none" },
    svgElement("path", { d: bars.join("") }),
  );
  const label = `Histogram from ${least} to ${most}`;
  // The numbers are not text of the heading, which users select and copy.
  const attributes = { role: "img", "aria-label": label, title: label, "data-least": least, "data-most": most };
  return element("div", { class: "mpreg-spread", ...attributes }, picture);
}

export class ItemTable {
  /**
   * @param {RunView} run
   * @param {string} key
   * @param {string} name
   * @param {() => void} onChange Called when the user has changed `query`.
   */
  constructor(run, key, name, onChange) {
    this.run = run;
    this.onChange = onChange;
    this.query = {
      words: "",
      order: "#",
      descending: false,
      limit: FIRST_ITEMS,
      selected: /** @type {number[]} */ ([]),
      chart: /** @type {ChartQuery} */ ({}),
    };
    this.shown = "";
    /** @type {{ columns: string[], rows: string[][] }} */
    this.texts = { columns: [], rows: [] };
    /** @type {SweepChart | null} */
    this.chart = null;
    /** Whether the selected row has yet to be scrolled into sight. */
    this.mustReveal = false;
    const filter = createRowFilter(name, (words) => this.change({ words, selected: [] }));
    this.note = element("span", { class: "mpreg-muted", role: "status" });
    this.body = element("div", { class: "mpreg-wide" });
    this.more = createButton("mpreg-button mpreg-small-button", "Show more", () =>
      this.change({ limit: 5 * this.query.limit }),
    );
    this.all = createButton("mpreg-link", "Show all", () => this.select([]), { hidden: true });
    this.plot = new SweepPlot(
      (items) => this.select(items),
      (choice) => {
        const { chart } = this.query;
        this.change({ chart: { ...chart, ...choice, fixed: { ...chart.fixed, ...choice.fixed } }, selected: [] });
      },
    );
    this.figures = element("div", { class: "mpreg-figures" });
    const tools = createExportTools(
      run,
      name,
      () => ({ key, items: this.query }),
      () => this.texts,
    );
    const head = element("div", { class: "mpreg-head" }, element("b", {}, name), this.note, this.all, filter, ...tools);
    const table = element("div", { class: "mpreg-beside-chart" }, this.body, this.more);
    const row = element("div", { class: "mpreg-sweep-row" }, table, this.plot.element);
    this.element = permanent(element("section", { class: "mpreg-items" }, head, this.figures, row));
  }

  /** @param {Partial<ItemTable["query"]>} changes */
  change(changes) {
    this.query = { ...this.query, ...changes };
    this.showSelection();
    this.onChange();
  }

  /** @param {number[]} items */
  select(items) {
    this.mustReveal = items.length === 1;
    this.change({ selected: items });
  }

  showSelection() {
    const { selected } = this.query;
    if (this.chart) this.plot.show(this.chart, selected);
    this.plot.element.hidden = !this.chart;
    this.all.hidden = selected.length < 2;
    const line = selected.length === 1 ? this.body.querySelector(`[data-key="item ${selected[0]}"]`) : null;
    this.body.querySelector("[aria-current]")?.removeAttribute("aria-current");
    line?.setAttribute("aria-current", "true");
    if (!line || !this.mustReveal) return;
    this.mustReveal = false;
    // Not scrollIntoView, which would also move the notebook.
    const above = line.getBoundingClientRect().top - this.body.getBoundingClientRect().top;
    this.body.scrollTop += above - this.body.clientHeight / 2;
  }

  /**
   * @param {ItemPage} page
   * @param {SweepChart | null} chart
   */
  show(page, chart) {
    this.chart = chart;
    const shown = JSON.stringify([page, this.query.order, this.query.descending]);
    if (this.shown !== shown) this.showRows(page);
    this.shown = shown;
    this.showSelection();
  }

  /** @param {ItemFigure[]} figures */
  showFigures(figures) {
    const createFigure = (/** @type {ItemFigure} */ { step, image }) => {
      const caption = element("figcaption", {}, this.run.createStepLink(step));
      return element("figure", {}, createRendered({ image, html: "", height_px: 0 }, this.run.root), caption);
    };
    redraw(this.figures, ...figures.map(createFigure));
  }

  /** @param {ItemPage} page */
  showRows(page) {
    const { columns, numeric, rows, spreads } = page;
    const lines = rows.map((row) => this.createRow(row, numeric));
    const table = createTable("", ["", ...columns], [false, ...numeric], lines);
    const buttons = columns.map((name, i) =>
      makeSortable(
        table.rows[0].cells[i + 1],
        () => (name === this.query.order ? this.query.descending : null),
        (descending) => this.change({ order: name, descending }),
      ),
    );
    spreads.forEach((spread, i) => {
      if (spread) buttons[i].after(createSpread(spread));
    });
    redraw(this.body, table);
    setText(this.note, page.note);
    this.more.hidden = !page.has_more || this.query.limit >= MOST_ITEMS;
    this.texts = { columns, rows: rows.map((row) => row.texts) };
  }

  /**
   * @param {ItemPage["rows"][number]} row
   * @param {boolean[]} numeric
   */
  createRow({ number, step, status, texts }, numeric) {
    const cells = texts.map((text, i) =>
      element(
        "td",
        { class: numeric[i] ? "mpreg-number" : null, title: text },
        i || step === null ? text : this.run.createStepLink(step, text),
      ),
    );
    // A click on a row shows its mark. The table stays as it is if it shows the items of a mark.
    const onclick = () => this.chart && this.query.selected.length < 2 && this.change({ selected: [number] });
    return element(
      "tr",
      { "data-key": `item ${number}`, onclick },
      element("td", {}, statusMark(this.run.scene.marks, status)),
      ...cells,
    );
  }
}
