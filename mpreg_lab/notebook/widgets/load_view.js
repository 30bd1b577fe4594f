// @ts-check
// The view of a load test. Python computes its texts and draws its charts, and adds the run of a request below.

import { createButton, createTable, element, redraw, setText, statusMark } from "./dom.js";
import { createWhenReady, onChange, sendMessage } from "./notebook_page.js";
import { hideSavedCopies, keepSavedOutput } from "./saved_output.js";
import { tolerateSlowPage } from "./slow_page.js";
import { followTheme } from "./theme.js";
import { ViewInput } from "./view_input.js";

/** @import { Model } from "./notebook_page.js" */
/** @import { LoadState, RunStatus } from "./run_messages.d.ts" */

/** @typedef {{ state: LoadState, pictures: [string, string][], marks: Record<RunStatus, string> }} LoadTraits */

const RESIZE_MS = 100;
const TIP_GAP_PX = 14;

/**
 * A chart as an element. The texts of its areas become attributes, because the browser shows a title only after a delay.
 *
 * @param {[string, string]} picture Its description, and its SVG, in which Python has escaped the texts of users.
 */
function createChart([description, svg]) {
  const chart = document.adoptNode(new DOMParser().parseFromString(svg, "image/svg+xml").documentElement);
  chart.setAttribute("aria-label", description);
  chart.querySelector("style")?.remove();
  for (const title of chart.querySelectorAll(".tip title")) {
    title.parentElement?.setAttribute("data-tip", title.textContent ?? "");
    title.remove();
  }
  return chart;
}

/**
 * Shows the values of the area under the pointer beside it.
 *
 * @param {HTMLElement} tip
 * @param {HTMLElement} root
 * @param {PointerEvent} event
 */
function showTip(tip, root, { target, clientX, clientY }) {
  const text = target instanceof Element ? target.getAttribute("data-tip") : null;
  tip.hidden = !text;
  if (!text) return;
  setText(tip, text);
  const frame = root.getBoundingClientRect();
  const [x, y] = [clientX - frame.left, clientY - frame.top];
  const fits = x + TIP_GAP_PX + tip.offsetWidth < frame.width;
  tip.style.left = `${Math.max(0, fits ? x + TIP_GAP_PX : x - TIP_GAP_PX - tip.offsetWidth)}px`;
  tip.style.top = `${Math.min(y + TIP_GAP_PX, frame.height - tip.offsetHeight - 4)}px`;
}

/**
 * @param {Model<LoadTraits>} model
 * @param {HTMLElement} parent
 */
function createLoadView(model, parent) {
  const mark = element("span", { class: "mpreg-head-mark" });
  const headline = element("span", { class: "mpreg-headline" });
  const progress = element("span", { class: "mpreg-pace" });
  /** @param {object} content */
  const send = (content) => {
    try {
      sendMessage(model, content);
    } catch {
      setText(progress, "The kernel that ran this is gone.");
    }
  };
  const cancel = createButton("mpreg-button", "Cancel", () => send({ kind: "cancel" }));
  const done = element("i");
  const finding = element("div", { class: "mpreg-load-finding", role: "status" });
  const pictures = element("div", { class: "mpreg-load-pictures" });
  const levels = element("div", { class: "mpreg-load-levels" });
  const notes = element("div", { class: "mpreg-load-notes mpreg-muted" });
  const runs = element("div", { class: "mpreg-load-runs" });
  const tip = element("div", { class: "mpreg-load-tip", role: "tooltip", hidden: true });
  const root = element(
    "div",
    { class: "mpreg-wait mpreg-load-test tex2jax_ignore mathjax_ignore" },
    element("div", { class: "mpreg-header" }, mark, headline, progress, cancel),
    element("div", { class: "mpreg-progress", "aria-hidden": "true" }, done),
    element("div", { class: "mpreg-load-body" }, finding, pictures, levels, notes, runs),
    tip,
  );
  pictures.addEventListener("pointermove", (event) => showTip(tip, root, event));
  pictures.addEventListener("pointerleave", (event) => showTip(tip, root, event));

  // Python draws the charts for this width. Without a kernel, they only shrink.
  let width = 0;
  let timer = 0;
  const tellWidth = () => {
    const now = Math.floor(pictures.getBoundingClientRect().width);
    if (!now || now === width) return;
    width = now;
    try {
      sendMessage(model, { kind: "resize", width });
    } catch {
      sizes.disconnect();
    }
  };
  const sizes = new ResizeObserver(() => {
    clearTimeout(timer);
    timer = setTimeout(tellWidth, RESIZE_MS);
  });
  sizes.observe(pictures);

  /** @param {string[]} texts */
  const createRow = (texts) =>
    element("tr", {}, ...texts.map((text) => element("td", { class: "mpreg-number" }, text)));
  /** @param {[string, string]} run */
  const createRunButton = ([outcome, title]) => {
    const isOpen = outcome === model.get("state").opened;
    return createButton("mpreg-button", title, () => send({ kind: "open", outcome: isOpen ? "" : outcome }), {
      "aria-pressed": String(isOpen),
      "data-key": outcome,
    });
  };
  const update = () => {
    const state = model.get("state");
    redraw(mark, statusMark(model.get("marks"), state.status));
    root.dataset.status = state.status;
    setText(headline, state.headline);
    setText(progress, state.progress);
    cancel.hidden = state.status !== "running";
    done.className = `mpreg-${state.status}`;
    done.style.width = `${100 * state.share}%`;
    setText(finding, state.finding);
    const numeric = state.columns.map(() => true);
    redraw(levels, state.rows.length ? createTable("", state.columns, numeric, state.rows.map(createRow)) : null);
    setText(notes, state.notes.join("\n"));
    redraw(runs, ...state.runs.map(createRunButton));
    redraw(pictures, ...model.get("pictures").map(createChart));
  };
  parent.append(root);
  update();
  const input = new ViewInput(root);
  const stops = [
    () => input.dispose(),
    () => sizes.disconnect(),
    () => clearTimeout(timer),
    onChange(model, ["state", "pictures"], () => input.afterPress(update)),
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

/** @param {{ model: Model<LoadTraits> }} context */
function initialize({ model }) {
  tolerateSlowPage(model);
  return keepSavedOutput(model);
}

/** @param {{ model: Model<LoadTraits>, el: HTMLElement }} context */
function render({ model, el }) {
  return createWhenReady(model, ["state"], () => createLoadView(model, el));
}

export default { initialize, render };
