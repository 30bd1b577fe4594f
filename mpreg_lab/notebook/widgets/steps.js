// @ts-check
// Values derived from the scene and the statuses of the steps of a run.

/** @import { Picture, RunState, StepColumns, StepStatus } from "./run_messages.d.ts" */

/** @typedef {StepColumns & Record<"queued_s" | "ran_s" | "travel_s", (number | null)[]>} StepStates */

/** @type {ReadonlySet<StepStatus>} */
export const ENDED = new Set(["done", "reused", "cached", "failed", "skipped", "cancelled"]);
/** @type {ReadonlySet<StepStatus>} */
export const SUCCEEDED = new Set(["done", "reused", "cached"]);

/**
 * The order of the parts of a progress bar.
 *
 * @type {readonly StepStatus[]}
 */
export const PROGRESS = ["done", "reused", "cached", "failed", "cancelled", "skipped", "retrying", "running"];

/**
 * Relations between the steps and boxes of a scene. Steps and boxes are indices.
 *
 * @typedef {object} SceneIndex
 * @property {Map<string | null, number>} stepOf The step of each name.
 * @property {number[]} boxOf The box of each step.
 * @property {number[][]} dependents The steps that need each step.
 */

/**
 * @param {Picture} scene
 * @returns {SceneIndex}
 */
export function indexScene({ steps, nodes }) {
  /** @type {number[]} */
  const boxOf = new Array(steps.length);
  nodes.forEach((box, i) => {
    for (const step of box.steps) boxOf[step] = i;
  });
  /** @type {number[][]} */
  const dependents = steps.map(() => []);
  steps.forEach((step, i) => {
    for (const need of step.needs) dependents[need].push(i);
  });
  return { stepOf: new Map(steps.map((step, i) => [step.key, i])), boxOf, dependents };
}

/**
 * The states of all steps: the rows of the base, replaced by those that have changed since.
 *
 * Durations are computed as by StepRecord in mpreg_lab/workflow/record.py.
 *
 * @param {StepColumns | null} base
 * @param {StepColumns} changes
 * @returns {StepStates}
 */
export function mergeSteps(base, changes) {
  const count = Math.max(base?.row.length ?? 0, (changes.row.at(-1) ?? -1) + 1);
  const columns = Object.entries(changes).map(([name, values]) => {
    const before = base?.[/** @type {keyof StepColumns} */ (name)] ?? [];
    /** @type {unknown[]} */
    const column = [...before, ...new Array(count - before.length).fill(null)];
    for (let i = 0; i < values.length; i += 1) column[changes.row[i]] = values[i];
    return [name, column];
  });
  /** @type {StepColumns} */
  const steps = Object.fromEntries(columns);
  const { ready_s, started_s, ended_s, known_s } = steps;
  /** @type {(from_s: number | null, to_s: number | null, less_s?: number) => number | null} */
  const between = (from_s, to_s, less_s = 0) =>
    from_s === null || to_s === null ? null : Math.max(0, to_s - from_s - less_s);
  const back_s = started_s.map((at_s, row) => (at_s === null ? null : between(ended_s[row], known_s[row])));
  return {
    ...steps,
    queued_s: started_s.map((at_s, row) => between(ready_s[row], at_s, back_s[row] ?? 0)),
    ran_s: started_s.map((at_s, row) => between(at_s, ended_s[row])),
    travel_s: back_s.map((seconds) => (seconds === null ? null : 2 * seconds)),
  };
}

/**
 * How many of these steps have which status.
 *
 * @param {StepStatus[]} statuses Of all steps.
 * @param {number[]} steps
 */
export function countStatuses(statuses, steps) {
  /** @type {Map<StepStatus, number>} */
  const counts = new Map();
  for (const step of steps) counts.set(statuses[step], (counts.get(statuses[step]) ?? 0) + 1);
  return counts;
}

/**
 * The status of each box. Python computes those of boxes that stand for several steps.
 *
 * @param {Picture} scene
 * @param {RunState} state
 * @param {number} box
 */
export function boxStatus(scene, state, box) {
  return state.folded[box] ?? state.steps.status[scene.nodes[box].steps[0]];
}

/**
 * The status of several steps that are not one box: that of the first that has not ended.
 *
 * @param {StepStatus[]} statuses Of all steps.
 * @param {number[]} steps
 */
export function firstOpenStatus(statuses, steps) {
  return statuses[steps.find((step) => !ENDED.has(statuses[step])) ?? steps[0]];
}

/**
 * The status of a square that stands for some steps of a fan-out.
 *
 * @param {StepStatus[]} statuses Of all steps.
 * @param {number[]} steps
 */
export function tileStatus(statuses, steps) {
  return steps.some((step) => statuses[step] === "failed") ? "failed" : firstOpenStatus(statuses, steps);
}

/**
 * The longest duration of these steps.
 *
 * @param {(number | null)[]} ran_s Of all steps.
 * @param {number[]} steps
 * @param {number} least The result is not smaller than this.
 */
export function longest(ran_s, steps, least) {
  return steps.reduce((most, step) => Math.max(most, ran_s[step] ?? 0), least);
}

/**
 * The status of a run; `waiting` until its first step is queued.
 *
 * @param {RunState} state
 */
export function runStatus({ status, steps }) {
  return status === "running" && steps.status.every((step) => step === "waiting") ? "waiting" : status;
}

/**
 * A function that tells whether some texts contain all words of a query, in any case.
 *
 * @param {string} query
 */
export function matcher(query) {
  const words = query.toLowerCase().split(/\s+/).filter(Boolean);
  return (/** @type {string[]} */ texts) => {
    const whole = texts.join(" ").toLowerCase();
    return words.every((word) => whole.includes(word));
  };
}
