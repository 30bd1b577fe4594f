// @ts-check
// A DataFrame, an array or a dict in the tab Results. Its node filters and sorts it, and sends one page: see
// view/formats/excerpts.py.

import { createButton, createTable, element, permanent } from "./dom.js";
import { createSpread } from "./item_tables.js";
import { createExportTools, createRowFilter, makeSortable } from "./table_tools.js";

/** @import { Excerpt, Preview } from "./run_messages.d.ts" */
/** @import { RunView } from "./run_view.js" */

const PAGE_OF_VALUE = 10;

export class ValueTable {
  /**
   * @param {RunView} run
   * @param {string} key
   * @param {string} name
   * @param {(firstRow: number) => void} onChange Called when the user has turned the page, or changed `query`.
   */
  constructor(run, key, name, onChange) {
    this.onChange = onChange;
    this.query = { words: "", order: /** @type {number | null} */ (null), descending: false };
    /** @type {Pick<Preview, "columns" | "rows">} */
    this.shown = { columns: [], rows: [] };
    // The head stays on the page, because the user may be typing in its filter.
    this.head = element("div", { class: "mpreg-head" });
    this.element = permanent(element("section", { class: "mpreg-result" }, this.head));
    this.tools = [
      createRowFilter(name, (words) => this.change({ words })),
      ...createExportTools(
        run,
        name,
        () => ({ key, table: this.query }),
        () => this.shown,
      ),
    ];
  }

  /** @param {Partial<ValueTable["query"]>} changes */
  change(changes) {
    this.query = { ...this.query, ...changes };
    this.onChange(0);
  }

  /**
   * A page, with the buttons that turn it.
   *
   * @param {Excerpt} value
   * @param {Preview} preview
   */
  createRows({ first_row, row_count, types, spreads, can_select }, { columns, numeric, rows }) {
    this.shown = { columns, rows };
    const lines = rows.map((row) => {
      const cells = row.map((text, i) =>
        element("td", { class: numeric[i] ? "mpreg-number" : null, title: text }, text),
      );
      return element("tr", {}, ...cells);
    });
    const table = createTable(columns[0] === "" ? "mpreg-indexed" : "", columns, numeric, lines);
    [...table.rows[0].cells].forEach((heading, i) => {
      const spread = spreads[i];
      if (can_select) {
        makeSortable(
          heading,
          () => (i === this.query.order ? this.query.descending : null),
          (descending) => this.change({ order: i, descending }),
        );
      }
      if (types[i]) heading.append(element("small", {}, types[i]));
      if (spread) heading.append(createSpread(spread));
    });
    const wide = element("div", { class: "mpreg-wide", tabindex: 0, role: "group", "aria-label": "Rows" }, table);
    if (row_count <= rows.length && !this.query.words) return wide;
    const lastPage = Math.floor(Math.max(0, row_count - 1) / PAGE_OF_VALUE) * PAGE_OF_VALUE;
    /** @type {[string, string, number][]} */
    const turns = [
      ["«", "First rows", 0],
      ["‹", "Previous rows", Math.max(0, first_row - PAGE_OF_VALUE)],
      ["›", "Next rows", Math.min(lastPage, first_row + PAGE_OF_VALUE)],
      ["»", "Last rows", lastPage],
    ];
    // A button that is disabled would lose the focus.
    const buttons = turns.map(([sign, label, row]) =>
      createButton("mpreg-button", sign, () => this.onChange(row), {
        title: label,
        "aria-label": label,
        "aria-disabled": String(row === first_row),
      }),
    );
    const [from, to, all] = [first_row + 1, first_row + rows.length, row_count].map((n) => n.toLocaleString("en"));
    const place = element("span", { role: "status" }, row_count ? `Rows ${from} to ${to} of ${all}` : "No row matches");
    return element("div", {}, wide, element("div", { class: "mpreg-pager" }, ...buttons, place));
  }
}
