// @ts-check
// Keeps views alive on a slow page, where JupyterLab and anywidget give up on a widget after 2 s.
//
// This needs private parts of both. Where they are missing, as in marimo, nothing happens.

/** @import { Model } from "./notebook_page.js" */

const WIDGET_MIME_TYPE = "application/vnd.jupyter.widget-view+json";
/** Longer than the 100 ms between two polls of JupyterLab, so that its timer fires first. */
const AFTER_LAST_POLL_MS = 200;
const LOOK_AGAIN_MS = 1000;

/**
 * Each widget calls this when its script has loaded.
 *
 * @param {Model<any> & { widget_manager?: any }} model
 */
export async function tolerateSlowPage(model) {
  keepStyleSheet(model.get("_anywidget_id"));
  // anywidget only passes a facade of Jupyter's model. The widget may have been closed meanwhile.
  const widget = await model.widget_manager?.get_model(model.get("_comm_id"))?.catch(() => null);
  if (!widget?._handle_comm_msg) return;
  setTimeout(renderIfMissed, AFTER_LAST_POLL_MS, widget);
  if (await dropsMessages(widget)) reconnect(widget);
}

/**
 * Lets the style element of a class of widgets ignore the text that it already has.
 *
 * anywidget sets that text for each new widget, and the browser then computes the styles of the whole page again. In a
 * large notebook, that takes longer than the rest of the loading.
 *
 * @param {string} id
 */
function keepStyleSheet(id) {
  const style = document.getElementById(id);
  if (!(style instanceof HTMLStyleElement) || Object.hasOwn(style, "textContent")) return;
  Object.defineProperty(style, "textContent", {
    get: () => style.firstChild?.nodeValue ?? "",
    set: (text) => {
      if (text !== style.textContent) style.replaceChildren(text);
    },
  });
}

/**
 * Whether anywidget rejects the kernel's messages. Version 0.11 does so for good if a script has taken over 2 s to load.
 *
 * @param {any} widget
 */
async function dropsMessages(widget) {
  try {
    // Jupyter ignores a message without a method.
    await widget._handle_comm_msg({ content: { data: {} } });
    return false;
  } catch {
    return true;
  }
}

/**
 * Passes the kernel's messages to the base class of anywidget's model, and asks for the state that was dropped.
 *
 * @param {any} widget
 */
function reconnect(widget) {
  if (!widget.comm || !widget.comm_live) return;
  const base = Object.getPrototypeOf(widget.constructor.prototype);
  const handle = base._handle_comm_msg.bind(widget);
  // An update can refer to a dropped one, so it waits for the whole state. It can also be newer than that state,
  // because another thread of the kernel sends it.
  const held = {};
  widget.comm.on_msg((/** @type {any} */ message) => {
    const { method, state } = message.content.data;
    if (method !== "update") return handle(message);
    const isWhole = "_comm_id" in state;
    if (!isWhole) {
      Object.assign(held, state);
      return;
    }
    Object.assign(state, held);
    widget.comm.on_msg(handle);
    return handle(message);
  });
  widget.comm.send({ method: "request_state" }, {});
}

/**
 * Renders the outputs of a new widget again if JupyterLab has missed its arrival.
 *
 * After a reload, an output polls for its model for 2 s (`get_model` of jupyterlab_widgets 3.0.17). If the models are
 * restored during the last interval, which is long on a busy page, it reports "model not found" and never tries again.
 * A long notebook keeps distant cells out of the document, so the error can appear there at any later time.
 *
 * @param {any} widget
 */
function renderIfMissed(widget) {
  if (!widget.comm_live || widget.widget_manager.isDisposed || Object.keys(widget.views ?? {}).length > 0) return;
  // Only JupyterLab and Notebook 7 give access to the outputs.
  const cells = widget.widget_manager.context?.model?.cells;
  if (!cells) return;
  // Setting an output marks the notebook as changed, so do nothing unless one has failed.
  const rendered = [...document.querySelectorAll(".jp-OutputArea-output.jupyter-widgets")];
  const hasFailure = rendered.some((node) => node.textContent?.endsWith("model not found"));
  if (!hasFailure) {
    setTimeout(renderIfMissed, LOOK_AGAIN_MS, widget);
    return;
  }
  for (const { outputs } of cells) {
    for (let index = 0; index < (outputs?.length ?? 0); index += 1) renderAgain(widget, outputs, index);
  }
}

/**
 * Renders an output again if it shows the widget, or a box that begins with it.
 *
 * @param {any} widget
 * @param {any} outputs
 * @param {number} index
 */
async function renderAgain(widget, outputs, index) {
  const output = outputs.get(index);
  const id = output.data[WIDGET_MIME_TYPE]?.model_id;
  if (!id || !widget.widget_manager.has_model(id)) return;
  const shown = await widget.widget_manager.get_model(id);
  const isOwn = shown === widget || shown.get("children")?.[0] === widget;
  if (isOwn && outputs.get(index) === output) outputs.set(index, output.toJSON());
}
