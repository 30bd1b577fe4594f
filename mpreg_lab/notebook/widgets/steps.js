// @ts-check
// Values derived from the scene and the statuses of the steps of a run.

/** @import { Picture, PictureStep, RunState, StepColumns, StepStatus } from "./run_messages.d.ts" */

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
 * @property {Record<number, PictureStep>} plans Of a large run, only those of the steps that are shown.
 * @property {Map<string | null, number>} stepOf The step of each name.
 * @property {number[]} boxOf The box of each step.
 * @property {number[][]} dependents The steps that need each step.
 */

/**
 * @param {Picture} scene
 * @param {Record<number, PictureStep>} plans
 * @returns {SceneIndex}
 */
export function indexScene({ steps, nodes }, plans = steps) {
  const known = Object.keys(plans).map(Number);
  /** @type {number[]} */
  const boxOf = [];
  /** @type {number[][]} */
  const dependents = [];
  for (const step of known) {
    boxOf[step] = plans[step].box;
    dependents[step] = [];
  }
  nodes.forEach((box, i) => {
    for (const step of box.steps) boxOf[step] = i;
  });
  for (const step of known) {
    for (const need of plans[step].needs) dependents[need].push(step);
  }
  return { plans, stepOf: new Map(known.map((step) => [plans[step].key, step])), boxOf, dependents };
}

/**
 * The states of all steps: the rows of the base, replaced by those that have changed since. For a large run, the
 * arrays have holes.
 *
 * Durations are computed as by StepRecord in mpreg_lab/workflow/record.py.
 *
 * @param {StepColumns | null} base
 * @param {StepColumns} changes
 * @returns {StepStates}
 */
export function mergeSteps(base, changes) {
  const columns = Object.keys({ ...base, ...changes }).map((name) => {
    /** @type {unknown[]} */
    const column = [];
    for (const part of [base, changes]) {
      part?.row.forEach((row, i) => {
        column[row] = part[/** @type {keyof StepColumns} */ (name)]?.[i] ?? null;
      });
    }
    return [name, column];
  });
  /** @type {StepColumns} */
  const steps = Object.fromEntries(columns);
  const { ready_s, sent_s, started_s, ended_s, known_s } = steps;
  /** @type {(from_s: number | null, to_s: number | null, less_s?: number) => number | null} */
  const between = (from_s, to_s, less_s = 0) =>
    from_s === null || to_s === null ? null : Math.max(0, to_s - from_s - less_s);
  /** @type {StepStates} */
  const merged = { ...steps, queued_s: [], ran_s: [], travel_s: [] };
  for (const row of (base?.row ?? []).concat(changes.row)) {
    const back_s = started_s[row] === null ? null : between(ended_s[row], known_s[row], steps.after_s?.[row] ?? 0);
    // As in `StepTable.transit_s`.
    const before_s = steps.before_s?.[row] ?? 0;
    const most_s = between(sent_s?.[row] ?? null, started_s[row], before_s) ?? Number.POSITIVE_INFINITY;
    const there_s = back_s === null ? 0 : Math.min(back_s + (steps.receiving_s?.[row] ?? 0), most_s);
    merged.queued_s[row] = between(ready_s[row], started_s[row], there_s + before_s);
    merged.ran_s[row] = between(started_s[row], ended_s[row]);
    merged.travel_s[row] = back_s === null ? null : there_s + back_s + (steps.fetching_s?.[row] ?? 0);
  }
  return merged;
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
 * Steps in the order of their values. Those without a value come last.
 *
 * @param {number[]} steps
 * @param {(step: number) => string | number | null | undefined} read
 * @param {boolean} descending
 */
export function sortSteps(steps, read, descending) {
  const pairs = steps.map((step) => ({ step, value: read(step) ?? "" }));
  const known = pairs.filter(({ value }) => value !== "");
  known.sort((a, b) => (Number(a.value > b.value) - Number(a.value < b.value)) * (descending ? -1 : 1));
  return known.concat(pairs.filter(({ value }) => value === "")).map(({ step }) => step);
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
export function runStatus({ status, counts }) {
  return status === "running" && Object.keys(counts).every((step) => step === "waiting") ? "waiting" : status;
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
