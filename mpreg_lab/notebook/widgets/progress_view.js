// @ts-check
// One line with the progress of a wait. Python computes its texts (see view/summaries/progress.py), and adds the full view below.

import { createButton, element, setText, statusMark } from "./dom.js";
import { createWhenReady, followTheme, hideSavedOutputs, onChange, sendMessage } from "./notebook_page.js";
import { keepSavedOutput } from "./saved_output.js";

/** @import { Model } from "./notebook_page.js" */
/** @import { ProgressLine, RunStatus } from "./run_messages.d.ts" */

/** @typedef {{ line: ProgressLine, marks: Record<RunStatus, string>, is_open: boolean, stack: string }} LineTraits */

/**
 * @param {Model<LineTraits>} model
 * @param {HTMLElement} parent
 */
function createLine(model, parent) {
  const mark = element("span", { class: "mpreg-head-mark" });
  const headline = element("span", { class: "mpreg-headline", role: "status" });
  const pace = element("span", { class: "mpreg-pace" });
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
  const root = element(
    "div",
    { class: "mpreg-wait tex2jax_ignore mathjax_ignore", "data-lm-suppress-shortcuts": "true" },
    earlier,
    element("div", { class: "mpreg-header" }, mark, headline, pace, details, cancel),
    stuck,
    element("div", { class: "mpreg-progress", "aria-hidden": "true" }, done, failed),
  );
  const update = () => {
    const line = model.get("line");
    if (root.dataset.status !== line.status) mark.replaceChildren(statusMark(model.get("marks"), line.status));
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
    cancel.hidden = line.status !== "running";
    setText(details, model.get("is_open") ? "Hide details" : "Details");
    details.setAttribute("aria-expanded", String(model.get("is_open")));
  };
  parent.append(root);
  update();
  const stops = [
    onChange(model, ["line", "is_open", "stack"], update),
    followTheme(root),
    hideSavedOutputs(root, "mpreg-wait").show,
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
  return keepSavedOutput(model);
}

/** @param {{ model: Model<LineTraits>, el: HTMLElement }} context */
function render({ model, el }) {
  return createWhenReady(model, ["line"], () => createLine(model, el));
}

export default { initialize, render };
