// @ts-check
// How results and errors are shown.

import { createTable, element, redraw } from "./dom.js";
import { SweepPlot } from "./sweep_chart.js";
import { copyText, createExportTools } from "./table_tools.js";
import { previewTitle } from "./text.js";
import { withTheme } from "./theme.js";

/** @import { Child } from "./dom.js" */
/** @import { FailureDetail, Preview, Rendered, Result, RunDetail } from "./run_messages.d.ts" */
/** @import { RunView } from "./run_view.js" */

/**
 * A part of the page with a heading, and a button that copies `copied` if there is anything to copy.
 *
 * @param {string} title
 * @param {string} copied
 * @param {Child[]} content
 */
export function createSection(title, copied, ...content) {
  const heading = element(
    "div",
    { class: "mpreg-head" },
    element("b", {}, title),
    copied ? copyButton(() => copied) : null,
  );
  return element("section", { class: "mpreg-result" }, heading, ...content);
}

/** @param {() => string} read */
export function copyButton(read) {
  /** @param {MouseEvent} event */
  const onclick = async (event) => {
    const button = /** @type {HTMLElement} */ (event.currentTarget);
    await copyText(read());
    button.textContent = "Copied";
    setTimeout(() => {
      button.textContent = "Copy";
    }, 1200);
  };
  return element("button", { class: "mpreg-quiet", type: "button", "aria-label": "Copy", onclick }, "Copy");
}

/**
 * The section of a result. The rows of a table are copied from the kernel, because its preview is cut and rounded.
 *
 * @param {RunView} run
 * @param {string} key The name of its step or fan-out.
 * @param {string} title
 * @param {Preview | null | undefined} preview
 * @param {Child[]} content
 */
export function createResultSection(run, key, title, preview, ...content) {
  if (preview?.kind !== "table") return createSection(title, preview?.text ?? "", ...content);
  const section = createSection(title, "", ...content);
  section.firstElementChild?.append(
    ...createExportTools(
      run,
      key,
      () => ({ key }),
      () => preview,
    ),
  );
  return section;
}

/**
 * @param {Preview} preview
 * @returns {Child[]}
 */
export function createPreview(preview) {
  return [
    element("div", { class: "mpreg-muted" }, previewTitle(preview)),
    preview.kind === "table" ? createTablePreview(preview) : element("pre", { class: "mpreg-text" }, preview.text),
    preview.cut ? element("div", { class: "mpreg-muted" }, "Only the beginning is shown.") : null,
  ];
}

/** @param {Preview} preview */
function createTablePreview({ columns, rows, numeric }) {
  const body = rows.map((row) => {
    const cells = row.map((cell, i) => element("td", { class: numeric[i] ? "mpreg-number" : null }, cell));
    return element("tr", {}, ...cells);
  });
  return element("div", { class: "mpreg-wide" }, createTable("", columns, numeric, body));
}

/**
 * An exception with its traceback, in which the frames of libraries are folded.
 *
 * @param {FailureDetail} failure
 * @param {string[]} others Lines about other steps with this error.
 */
export function createError({ type_name, message, trace, origin }, others) {
  const note = others.length ? element("div", { class: "mpreg-muted mpreg-others" }, others.join("\n")) : null;
  const title = element("div", { class: "mpreg-error" }, element("b", {}, type_name), `: ${message}`);
  const parts = trace.filter((part) => part.text.trim());
  if (!parts.length) return [title, note];
  const lines = parts.map(({ library, text }) =>
    library ? element("details", {}, element("summary", {}, library), text) : element("span", {}, text),
  );
  const lead = origin ? element("div", { class: "mpreg-origin" }, origin) : null;
  return [title, lead, element("pre", { class: "mpreg-text mpreg-trace" }, ...lines), note];
}

/**
 * A value as its class shows it: a picture or HTML.
 *
 * The HTML comes from users and libraries. It is a page of its own without scripts, network access and links.
 *
 * @param {Pick<Rendered, "html" | "height_px" | "image">} rendered
 * @param {HTMLElement} root The element of the view.
 * @param {number} most_px The greatest height of HTML.
 */
export function createRendered({ html, height_px, image }, root, most_px = 380) {
  if (!html) return element("img", { class: "mpreg-picture", src: image, alt: "The result" });
  const frame = element("iframe", {
    class: "mpreg-shown",
    sandbox: true,
    srcdoc: html,
    title: "The result",
    style: `height:${Math.min(height_px, most_px)}px`,
  });
  return withTheme(frame, root);
}

/** The figures and the last result of a run that has ended, below the tabs, unless its cell displays them. */
export class LastResult {
  /** @param {RunView} run */
  constructor(run) {
    this.run = run;
    this.element = element("div", { class: "mpreg-last-result", hidden: true });
    /** @type {Set<string>} The results that were requested, each with the number of its run. */
    this.requested = new Set();
    this.key = "";
    /** @type {RunDetail | null} */
    this.shown = null;
  }

  update() {
    const { detail, state, panel, tab } = this.run;
    const results = state.status === "done" ? detail.results.filter((result) => result.is_below_graph) : [];
    for (const result of results) this.request(result);
    // The tab with all results contains them too.
    this.element.hidden = !results.length || tab === this.run.tabs.get("Results");
    if (this.element.hidden) return;
    const key = `${panel.answerCount} ${this.run.isDisconnected}`;
    if (this.shown === detail && this.key === key) return;
    this.shown = detail;
    this.key = key;
    redraw(this.element, ...results.map((result) => createResult(this.run, result)));
  }

  /**
   * Requests the figures or the HTML of a result once. Until the kernel answers, the preview is shown.
   *
   * @param {Result} result
   */
  request({ key, preview, pictures }) {
    const { actions, index, isDisconnected, panel, runCount } = this.run;
    if (isDisconnected || !actions.includes("fetch")) return;
    const own = index.stepOf.get(key);
    for (const step of own !== undefined && preview.rich ? [own] : pictures) {
      if (this.requested.has(`${runCount} ${step}`) || panel.answerTo("result", step)) continue;
      this.requested.add(`${runCount} ${step}`);
      this.run.ask("result", step, (answer) => {
        if (answer.result && runCount === this.run.runCount) panel.keepAnswer("result", step, answer);
      });
    }
  }
}

/**
 * @param {RunView} run
 * @param {Result} result
 */
export function createResult(run, { name, key, preview, pictures, chart }) {
  const step = run.index.stepOf.get(key);
  if (step !== undefined) return run.panel.createResult(step, preview, name);
  // Results of groups cannot be fetched as a whole: there are only their previews and their figures.
  const figures = pictures.flatMap((member) => {
    const fetched = run.panel.answerTo("result", member)?.result;
    if (!fetched?.image) return [];
    return [
      element("figure", {}, createRendered(fetched, run.root), element("figcaption", {}, run.createStepLink(member))),
    ];
  });
  if (chart) {
    // The page has the chart, so it needs no kernel.
    const plot = new SweepPlot((items) => plot.show(chart, items));
    plot.show(chart, []);
    const table = element("div", { class: "mpreg-beside-chart" }, ...createPreview(preview));
    return createResultSection(
      run,
      key,
      name,
      preview,
      element("div", { class: "mpreg-sweep-row" }, table, plot.element),
    );
  }
  if (!figures.length) return createResultSection(run, key, name, preview, ...createPreview(preview));
  const caption = element("div", { class: "mpreg-muted" }, previewTitle(preview));
  return createSection(name, "", caption, element("div", { class: "mpreg-figures" }, ...figures));
}
