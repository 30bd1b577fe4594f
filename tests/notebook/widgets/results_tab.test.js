import assert from "node:assert/strict";
import { test } from "node:test";
import { ResultsRequests } from "../../../mpreg_lab/notebook/widgets/results_tab.js";
import { markAfterKey } from "../../../mpreg_lab/notebook/widgets/sweep_chart.js";

test("results that are loading are requested once in a second during a run, and at once after it", (context) => {
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const answers = [];
  const run = { actions: ["items"], state: { status: "running" }, request: (_, answer) => answers.push(answer) };
  const requests = new ResultsRequests(
    run,
    () => ({}),
    () => true,
  );
  const loading = { page: { is_loading: true } };

  requests.update();
  answers[0](loading);
  assert.equal(answers.length, 1);
  context.mock.timers.tick(1000);
  assert.equal(answers.length, 2);
  run.state.status = "done";
  answers[1](loading);
  assert.equal(answers.length, 3);
});

test("the arrow keys follow the rows and columns of a heat map, and stop at its edge", () => {
  const cells = [0.25, 0.75, 0.25, 0.75].map((x) => ({ x }));
  const keys = ["ArrowDown", "ArrowUp", "ArrowRight", "ArrowLeft", "Home", "End", "a"];

  assert.deepEqual(
    keys.map((key) => markAfterKey(cells, 1, key)),
    [3, 1, 2, 0, 0, 3, null],
  );
});
