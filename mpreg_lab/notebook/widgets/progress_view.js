// @ts-check
// One line with the progress of a wait. Python computes its texts (see view/summaries/progress.py), and adds the full view below.

import { createButton, element, redraw, setText, showAlerts, statusMark } from "./dom.js";
import { createWhenReady, onChange, sendMessage } from "./notebook_page.js";
import { hideSavedCopies, keepSavedOutput } from "./saved_output.js";
import { tolerateSlowPage } from "./slow_page.js";
import { followTheme } from "./theme.js";
import { ViewInput } from "./view_input.js";

/** @import { Model } from "./notebook_page.js" */
/** @import { Alert, ProgressLine, RunStatus } from "./run_messages.d.ts" */

/** @typedef {{ lines?: string[][], note?: string, titles?: string[], title?: string }} LoopLines */
/** @typedef {{ line: ProgressLine, alerts?: Alert[], marks: Record<RunStatus | "outdated", string>, loop: LoopLines, is_open: boolean, stack: string }} LineTraits */

/**
 * The lines of a parallel loop, each with its parts.
 *
 * @param {LoopLines} loop
 * @param {(title: string) => void} choose Shows another loop of the cell.
 */
function createParts({ lines, note, titles = [], title }, choose) {
  if (!lines) return [];
  const cells = lines.flatMap(([number, parts, code, why]) => [
    element("span", { class: "mpreg-muted mpreg-number" }, number),
    element("span", { class: parts.includes("work") ? "mpreg-work" : "mpreg-muted" }, parts),
    element("span", { class: "mpreg-code" }, code),
    element("span", { class: "mpreg-muted" }, why),
  ]);
  const legend = `Lines marked "work" run in parallel. The others run in order, in the notebook. ${note}`;
  const buttons = titles.map((each) =>
    createButton("mpreg-button mpreg-small-button", each, () => choose(each), {
      "aria-pressed": String(each === title),
    }),
  );
  const choice = titles.length > 1 ? [element("div", { class: "mpreg-loops" }, ...buttons)] : [];
  return [
    ...choice,
    element("div", { class: "mpreg-part-lines" }, ...cells),
    element("div", { class: "mpreg-muted" }, legend),
  ];
}

/**
 * @param {Model<LineTraits>} model
 * @param {HTMLElement} parent
 */
function createLine(model, parent) {
  const mark = element("span", { class: "mpreg-head-mark" });
  const headline = element("span", { class: "mpreg-headline", role: "status" });
  const pace = element("span", { class: "mpreg-pace" });
  const alerts = element("span", { class: "mpreg-alerts", role: "status", hidden: true });
  const earlier = element("div", { class: "mpreg-earlier" });
  const [done, failed] = ["done", "failed"].map((status) => element("i", { class: `mpreg-${status}` }));
  /** @param {object} content */
  const send = (content) => {
    try {
      sendMessage(model, content);
    } catch {
      setText(pace, "The kernel that ran this is gone.");
      details.disabled = cancel.disabled = true;
    }
  };
  const details = createButton("mpreg-quiet", "", () => send({ kind: "details", open: !model.get("is_open") }));
  const cancel = createButton("mpreg-button", "Cancel", () => send({ kind: "cancel" }));
  const item = element("span");
  const toggle = createButton("mpreg-quiet", "", () => send({ kind: "stack", open: !model.get("stack") }));
  const stack = element("pre");
  const stuck = element("div", { class: "mpreg-stuck" }, item, toggle, stack);
  const bar = element("div", { class: "mpreg-progress", "aria-hidden": "true" }, done, failed);
  const parts = element("div", { class: "mpreg-loop-parts" });
  const showParts = () => redraw(parts, ...createParts(model.get("loop"), (title) => send({ kind: "loop", title })));
  const root = element(
    "div",
    { class: "mpreg-wait tex2jax_ignore mathjax_ignore" },
    earlier,
    element("div", { class: "mpreg-header" }, mark, headline, pace, alerts, details, cancel),
    stuck,
    bar,
    parts,
  );
  const update = () => {
    const line = model.get("line");
    // The triangle is a warning sign.
    const found = model.get("alerts") ?? [];
    const sign = !line.is_gain || (line.status === "done" && found.length) ? "outdated" : line.status;
    showAlerts(alerts, found);
    if (mark.dataset.sign !== sign) mark.replaceChildren(statusMark(model.get("marks"), sign));
    mark.dataset.sign = sign;
    bar.hidden = !line.has_bar;
    root.dataset.status = line.status;
    setText(earlier, line.earlier.join("\n"));
    setText(headline, line.headline);
    setText(pace, line.pace);
    setText(item, line.stuck);
    stuck.hidden = !line.stuck;
    setText(stack, model.get("stack"));
    stack.hidden = !model.get("stack");
    setText(toggle, stack.hidden ? "Show stack" : "Hide stack");
    done.style.width = `${line.total ? (100 * line.done) / line.total : 0}%`;
    failed.style.width = `${line.total ? (100 * line.failed) / line.total : 0}%`;
    cancel.hidden = line.status !== "running" || !line.can_cancel;
    setText(details, model.get("is_open") ? "Hide details" : "Details");
    details.setAttribute("aria-expanded", String(model.get("is_open")));
  };
  parent.append(root);
  update();
  showParts();
  const input = new ViewInput(root);
  const stops = [
    () => input.dispose(),
    onChange(model, ["loop"], () => input.afterPress(showParts)),
    onChange(model, ["line", "alerts", "is_open", "stack"], () => input.afterPress(update)),
    followTheme(root),
    hideSavedCopies(root, model).show,
  ];
  return {
    dispose() {
      for (const stop of stops) stop();
      root.remove();
    },
  };
}

/** @param {{ model: Model<LineTraits> }} context */
function initialize({ model }) {
  tolerateSlowPage(model);
  return keepSavedOutput(model);
}

/** @param {{ model: Model<LineTraits>, el: HTMLElement }} context */
function render({ model, el }) {
  return createWhenReady(model, ["line"], () => createLine(model, el));
}

export default { initialize, render };
