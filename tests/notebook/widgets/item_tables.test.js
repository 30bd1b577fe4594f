import assert from "node:assert/strict";
import { test } from "node:test";
import { ItemTables } from "../../../mpreg_lab/notebook/widgets/item_tables.js";

globalThis.document = { createElement: () => ({ offsetParent: {}, setAttribute() {}, append() {} }) };

test("results that are loading are requested once in a second during a run, and at once after it", (context) => {
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const answers = [];
  const run = { actions: ["items"], state: { status: "running" }, request: (_, answer) => answers.push(answer) };
  const tables = new ItemTables(run, () => {});
  tables.tables.set("scores", { show() {} });
  const loading = { items: [{ name: "scores", is_loading: true }] };

  tables.update();
  answers[0](loading);
  assert.equal(answers.length, 1);
  context.mock.timers.tick(1000);
  assert.equal(answers.length, 2);
  run.state.status = "done";
  answers[1](loading);
  assert.equal(answers.length, 3);
});
