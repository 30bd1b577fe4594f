// @ts-check
// Tells the graph of a notebook in which order the page has its cells. The kernel cannot see where one was inserted.

import { onChange, sendMessage } from "./notebook_page.js";

/** @import { Model } from "./notebook_page.js" */

/**
 * Sends the order now and after each change, and returns a function that stops this. Only JupyterLab and Notebook 7
 * give access to the cells.
 *
 * @param {Model<any> & { widget_manager?: any }} model
 */
export function followCellOrder(model) {
  const cells = model.widget_manager?.context?.model?.cells;
  if (!cells?.changed) return () => {};
  const send = () => {
    if (!model.get("actions")?.includes("open")) return;
    try {
      sendMessage(model, { kind: "order", ids: Array.from(cells, (cell) => cell.id) });
    } catch {
      // A saved notebook has no kernel.
    }
  };
  cells.changed.connect(send);
  const stop = onChange(model, ["actions"], send);
  send();
  return () => {
    stop();
    cells.changed.disconnect(send);
  };
}
