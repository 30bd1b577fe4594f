import assert from "node:assert/strict";
import { test } from "node:test";
import {
  boxStatus,
  countStatuses,
  firstOpenStatus,
  indexScene,
  longest,
  matcher,
  mergeSteps,
  runStatus,
  sortSteps,
} from "../../../mpreg_lab/notebook/widgets/steps.js";

// a, then b[0] and b[1] as one box, then c.
const SCENE = {
  steps: [
    { key: "a", needs: [] },
    { key: "b[0]", needs: [0] },
    { key: "b[1]", needs: [0] },
    { key: "c", needs: [1, 2] },
  ],
  nodes: [{ steps: [0] }, { steps: [1, 2] }, { steps: [3] }],
};

test("steps are found by name, with their box and the steps that need them", () => {
  const { stepOf, boxOf, dependents } = indexScene(SCENE);

  assert.equal(stepOf.get("b[1]"), 2);
  assert.equal(stepOf.get(null), undefined);
  assert.deepEqual(boxOf, [0, 1, 1, 2]);
  assert.deepEqual(dependents, [[1, 2], [3], [3], []]);
});

test("a box of several steps has the status that Python computed, another one that of its step", () => {
  const state = { steps: { status: ["done", "done", "running", "waiting"] }, folded: { 1: "running" } };

  assert.deepEqual(
    SCENE.nodes.map((_, box) => boxStatus(SCENE, state, box)),
    ["done", "running", "waiting"],
  );
});

test("several steps have the status of the first that has not ended, or else of the first", () => {
  const statuses = ["done", "failed", "running", "waiting"];

  assert.equal(firstOpenStatus(statuses, [0, 1, 2, 3]), "running");
  assert.equal(firstOpenStatus(statuses, [1, 0]), "failed");
});

test("only the given steps are counted", () => {
  assert.deepEqual(
    [...countStatuses(["done", "failed", "done", "done"], [0, 1, 2])],
    [
      ["done", 2],
      ["failed", 1],
    ],
  );
});

test("a run waits until one of its steps does not", () => {
  assert.equal(runStatus({ status: "running", counts: { waiting: 2 } }), "waiting");
  assert.equal(runStatus({ status: "running", counts: { queued: 1, waiting: 1 } }), "running");
  assert.equal(runStatus({ status: "cancelled", counts: { waiting: 1 } }), "cancelled");
});

test("a filter accepts texts that contain all of its words", () => {
  assert.equal(matcher(" Shop_07  failed")(["raw[7] (shop_07.csv)", "failed"]), true);
  assert.equal(matcher("shop_07 failed")(["raw[7] (shop_07.csv)", "done"]), false);
  assert.equal(matcher("raw[7")(["raw[7]"]), true);
});

test("steps without a value come last in both orders", () => {
  const read = (step) => [9, null, 10, 0][step];

  assert.deepEqual(sortSteps([0, 1, 2, 3], read, false), [3, 0, 2, 1]);
  assert.deepEqual(sortSteps([0, 1, 2, 3], read, true), [2, 0, 3, 1]);
});

test("steps are shaded relative to the longest, unless all are short", () => {
  assert.equal(longest([0.2, null, 1.5, 9], [0, 1, 2], 0.01), 1.5);
  assert.equal(longest([0.002, null], [0, 1], 0.01), 0.01);
});

test("changed rows replace those of the base, and new ones follow them", () => {
  const times = { ready_s: [], known_s: [] };
  const base = { row: [0, 1], status: ["done", "running"], started_s: [1, 2], ended_s: [3, null], ...times };
  const changes = { row: [1, 2], status: ["failed", "queued"], started_s: [2, null], ended_s: [5, null], ...times };

  const { status, ran_s, queued_s } = mergeSteps(base, changes);

  assert.deepEqual(status, ["done", "failed", "queued"]);
  assert.deepEqual(ran_s, [2, 3, null]);
  assert.deepEqual(queued_s, [null, null, null]);
  assert.deepEqual(base.status, ["done", "running"]);
});

test("the time in the queue excludes the way to the node, which is assumed to equal the way back", () => {
  const steps = mergeSteps(null, { row: [0], ready_s: [1], started_s: [4], ended_s: [9], known_s: [10] });

  assert.deepEqual([steps.queued_s, steps.ran_s, steps.travel_s], [[2], [5], [2]]);
});

test("large values count as transit, and a step of a chain has no way to its node", () => {
  const times = { row: [0, 1], ready_s: [0, 4], sent_s: [0, 4], started_s: [4, 4], ended_s: [9, 9], known_s: [10, 10] };
  const steps = mergeSteps(null, { ...times, receiving_s: [2, 0], fetching_s: [5, 0] });

  assert.deepEqual(steps.queued_s, [1, 0]);
  assert.deepEqual(steps.travel_s, [9, 1]);
});
