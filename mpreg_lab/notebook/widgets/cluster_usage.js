// @ts-check
// The table beside the picture of a cluster: processor, memory, spilled data and throughput of each node.

import { createTable, element, setText } from "./dom.js";

/** @import { UsageTable } from "./cluster_messages.d.ts" */

const READINGS = /** @type {const} */ (["cpu", "memory", "spilled", "throughput"]);
const HEADINGS = ["Node", "CPU", "Memory", "Spilled", "Steps/s"];

export class ClusterUsage {
  constructor() {
    this.table = createTable("", HEADINGS, [false, true, true, true, true], []);
    this.note = element("p", { class: "mpreg-muted" });
    this.element = element("div", { class: "mpreg-usage" }, this.table, this.note);
  }

  /** @param {UsageTable} usage */
  update({ rows, total, note }) {
    const all = total ? [...rows, total] : rows;
    const [body] = this.table.tBodies;
    // The cells stay, so that their tooltips stay open.
    while (body.rows.length > all.length) body.deleteRow(-1);
    while (body.rows.length < all.length) {
      const cells = READINGS.map((name) => element("td", { class: `mpreg-number mpreg-reading-${name}` }));
      body.append(element("tr", {}, element("td"), ...cells));
    }
    all.forEach((row, i) => {
      const [name, ...cells] = body.rows[i].cells;
      body.rows[i].classList.toggle("mpreg-total", row === total);
      setText(name, row.name);
      name.title = row.name;
      READINGS.forEach((reading, column) => {
        const { text, share, title } = row[reading];
        setText(cells[column], text || "–");
        cells[column].title = title;
        cells[column].classList.toggle("mpreg-with-bar", share !== null);
        cells[column].style.setProperty("--share", `${100 * (share ?? 0)}%`);
      });
    });
    setText(this.note, note);
  }
}
