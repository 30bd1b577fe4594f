// @ts-check
// Replaces the output that a cell has shown for a run in progress, if the page was reloaded before the run ended.
//
// The kernel cannot do this: JupyterLab only routes updates to the outputs of cells that the same page has executed.

import { onChange, sendMessage } from "./notebook_page.js";

/** @import { Model } from "./notebook_page.js" */

/**
 * Yields the outputs of the notebook that wait for a widget. Only JupyterLab and Notebook 7 give access to them.
 *
 * @param {any} manager The manager of the widgets.
 * @param {string} name
 */
export function* awaitingOutputs(manager, name) {
  for (const { outputs } of manager?.context?.model?.cells ?? []) {
    for (let index = 0; index < (outputs?.length ?? 0); index += 1) {
      const output = outputs.get(index).toJSON();
      if (output.metadata?.mpreg_lab?.awaits === name) yield { outputs, index, output };
    }
  }
}

/**
 * Keeps the output of a widget up to date, and returns a function that stops this. See `View.offer_saved` in Python.
 *
 * @param {Model<any> & { widget_manager?: unknown }} model
 */
export function keepSavedOutput(model) {
  const awaiting = () => [...awaitingOutputs(model.widget_manager, model.get("saved").name)];
  const request = () => {
    if (model.get("saved")?.name && awaiting().length) sendMessage(model, { kind: "saved" });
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
