// @ts-check
// The controls that all tables of results have: a filter, headings that sort, Copy and CSV. Python does the work.

import { createButton, element, permanent, setText } from "./dom.js";
import { tableText } from "./text.js";

/** @import { Preview } from "./run_messages.d.ts" */
/** @import { RunView } from "./run_view.js" */

const KEEP_FILE_MS = 60_000;

/**
 * @param {string} name
 * @param {(words: string) => void} onChange
 */
export function createRowFilter(name, onChange) {
  /** @type {HTMLInputElement} */
  const filter = element("input", {
    class: "mpreg-input",
    type: "search",
    placeholder: "Filter: text, name=a, price>5",
    "aria-label": `Filter ${name}`,
    spellcheck: "false",
    oninput: () => onChange(filter.value),
  });
  return permanent(filter);
}

/**
 * Makes a heading a button. The first click puts the largest numbers first, and a second one reverses the order.
 *
 * @param {HTMLElement} heading
 * @param {() => boolean | null} readDescending Returns null if the table is not sorted by this column.
 * @param {(descending: boolean) => void} onSort
 */
export function makeSortable(heading, readDescending, onSort) {
  const name = heading.textContent || "index";
  const sort = () => onSort(readDescending() === null ? heading.matches(".mpreg-number") : !readDescending());
  const button = createButton("mpreg-sort", name, sort, { title: `Sort by ${name}` });
  heading.replaceChildren(button);
  if (readDescending() !== null) heading.setAttribute("aria-sort", readDescending() ? "descending" : "ascending");
  return button;
}

/**
 * The buttons Copy and CSV, and the line that says what they have taken.
 *
 * @param {RunView} run
 * @param {string} name
 * @param {() => object} readQuery Returns a ResultsQuery.
 * @param {() => Pick<Preview, "columns" | "rows">} readShown Returns what is copied if there is no kernel.
 */
export function createExportTools(run, name, readQuery, readShown) {
  const note = element("div", { class: "mpreg-muted mpreg-export-note", "aria-live": "polite" });
  /**
   * @param {"clipboard" | "file"} target
   * @param {{ text: string, note: string }} found
   */
  const deliver = async (target, found) => {
    if (found.text && target === "file") download(name, found.text);
    const isRefused = found.text && target === "clipboard" && !(await copyText(found.text));
    setText(note, isRefused ? "The browser has refused the clipboard. Use CSV." : found.note);
  };
  /** @param {"clipboard" | "file"} target */
  const take = (target) => {
    /** @param {string} why */
    const takeShown = (why) => {
      const { columns, rows } = readShown();
      const copied = { text: tableText([columns, ...rows]), note: `Copied ${rows.length} rows as shown. ${why}` };
      deliver(target, target === "file" ? { text: "", note: why } : copied);
    };
    if (!run.actions.includes("items")) return takeShown("This view cannot load the whole table.");
    setText(note, "Collecting the rows…");
    run.request({ kind: "items", query: { ...readQuery(), target } }, ({ page, error, hint }) => {
      if (page?.export) deliver(target, page.export);
      else if (error) takeShown(error);
      else if (hint) setText(note, "Still collecting the rows. The table is large, or the kernel is busy…");
    });
  };
  return [
    createButton("mpreg-quiet", "Copy", () => take("clipboard"), { title: "Copy up to 100,000 rows with all digits" }),
    createButton("mpreg-quiet", "CSV", () => take("file"), { title: "Download all rows, up to 1,000,000 and 50 MB" }),
    note,
  ].map(permanent);
}

/**
 * @param {string} name
 * @param {string} text
 */
function download(name, text) {
  // Excel only reads UTF-8 after a byte order mark.
  const url = URL.createObjectURL(new Blob(["\ufeff", text], { type: "text/csv" }));
  element("a", { href: url, download: `${name.replace(/[^\p{L}\p{N}_-]+/gu, "_")}.csv` }).click();
  setTimeout(() => URL.revokeObjectURL(url), KEEP_FILE_MS);
}

/**
 * Returns whether the browser has allowed it.
 *
 * @param {string} text
 */
export async function copyText(text) {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    // Browsers offer the clipboard only to pages with https; this older way works everywhere.
    const area = element("textarea", { style: "position:fixed;opacity:0" });
    area.value = text;
    document.body.append(area);
    area.select();
    const isCopied = document.execCommand("copy");
    area.remove();
    return isCopied;
  }
}
