// @ts-check
// The copy of a view for saved notebooks, which is another output of its cell. See view/reports/saved_copies.py.

import { onChange, sendMessage } from "./notebook_page.js";

/** @import { Model } from "./notebook_page.js" */

/** The outermost elements of the copies. */
const COPIES = [".mpreg-run-static", ".mpreg-run-again", ".mpreg-cluster-static", ".mpreg-saved-note"];

/**
 * Hides the copies of a view while it is on the page.
 *
 * A style sheet beside the view does that. So a copy can come at any time and place, and it appears when the host
 * removes the view, even without telling it.
 *
 * @param {HTMLElement} root The element of the live view.
 * @param {Model<any>} model
 */
export function hideSavedCopies(root, model) {
  const id = model.get("_comm_id");
  const mark = `.mpreg-added > .mpreg-copy-of-${id}`;
  // Jupyter has a prompt beside the copy. Its page can also have other notebooks, into which the cell was pasted.
  const inJupyter = `.jp-OutputArea-child:has(.mpreg-view-${id}) ~ .jp-OutputArea-child:has(> * > * > ${mark})`;
  const elsewhere = COPIES.map((copy) => `${copy}:has(> ${mark}):not(.jp-OutputArea-child > * > *)`);
  const style = document.createElement("style");
  style.className = `mpreg-view-${id}`;
  style.textContent = `${[inJupyter, ...elsewhere].join()}{display:none!important}`;
  root.before(style);
  return {
    /** Whether there are any. */
    any: () => document.querySelector(mark) !== null,
    show: () => style.remove(),
  };
}

/**
 * Yields the outputs of the notebook that wait for a widget. Only JupyterLab and Notebook 7 give access to them.
 *
 * @param {any} manager The manager of the widgets.
 * @param {string} id
 */
function* awaitingOutputs(manager, id) {
  for (const { outputs } of manager?.context?.model?.cells ?? []) {
    for (let index = 0; index < (outputs?.length ?? 0); index += 1) {
      const output = outputs.get(index).toJSON();
      const html = String(output.data?.["text/html"]);
      if (html.includes(`"mpreg-copy-of-${id} mpreg-awaiting"`)) yield { outputs, index, output };
    }
  }
}

/**
 * Keeps the copy of a view up to date after a reload, and returns a function that stops this. See `View.offer_saved`.
 *
 * The kernel cannot do this: JupyterLab only routes updates to the outputs of cells that the same page has executed.
 *
 * @param {Model<any> & { widget_manager?: unknown }} model
 */
export function keepSavedOutput(model) {
  const awaiting = () => [...awaitingOutputs(model.widget_manager, model.get("_comm_id"))];
  const request = () => {
    if (model.get("saved")?.version && awaiting().length) sendMessage(model, { kind: "saved" });
  };
  /** @param {{ kind?: string, data?: object }} content */
  const replace = ({ kind, data }) => {
    for (const { outputs, index, output } of kind === "saved" ? awaiting() : [])
      outputs.set(index, { ...output, data });
  };
  model.on("msg:custom", replace);
  const stop = onChange(model, ["saved"], request);
  request();
  return () => {
    stop();
    model.off("msg:custom", replace);
  };
}
