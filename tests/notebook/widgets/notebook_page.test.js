import assert from "node:assert/strict";
import { test } from "node:test";
import { onChange } from "../../../mpreg_lab/notebook/widgets/notebook_page.js";

test("a listener is called for each trait, also where a model accepts only one event per call, as in marimo", () => {
  const listeners = new Map();
  const model = {
    get: () => undefined,
    on: (event, listener) => listeners.set(event, listener),
    off: (event) => listeners.delete(event),
    send: () => {},
  };
  let calls = 0;

  const stop = onChange(model, ["scene", "state"], () => calls++);
  listeners.get("change:scene")();
  listeners.get("change:state")();
  stop();

  assert.equal(calls, 2);
  assert.equal(listeners.size, 0);
});
