// @ts-check
// Text for people: durations, errors and previews of values.

/** @import { FailureDetail, Preview } from "./run_messages.d.ts" */

/**
 * Three digits and a unit, such as `12.4 ms`: the same text as `duration` in mpreg_lab/view/formats/style.py.
 *
 * @param {number} seconds
 * @returns {string}
 */
export function formatDuration(seconds) {
  if (seconds < 0) return `-${formatDuration(-seconds)}`;
  if (seconds < 0.9995e-3) return `${(seconds * 1e6).toFixed(0)} µs`;
  if (seconds < 0.9995) return `${threeDigits(seconds * 1e3)} ms`;
  if (seconds < 59.95) return `${threeDigits(seconds)} s`;
  const whole = Math.round(seconds);
  if (whole < 3600) return `${Math.floor(whole / 60)} min ${whole % 60} s`;
  return `${Math.floor(whole / 3600)} h ${Math.floor((whole % 3600) / 60)} min`;
}

/** @param {number} value */
function threeDigits(value) {
  if (value < 9.995) return value.toFixed(2);
  return value.toFixed(value < 99.95 ? 1 : 0);
}

/**
 * A duration that may not be known yet; then the text is empty.
 *
 * @param {number | null} seconds
 */
export function formatKnownDuration(seconds) {
  return seconds === null ? "" : formatDuration(seconds);
}

/**
 * The time of a running clock. It always shows tenths, so that its width stays the same.
 *
 * @param {number} seconds
 */
export function formatClock(seconds) {
  return seconds < 59.95 ? `${Math.max(0, seconds).toFixed(1)} s` : formatDuration(seconds);
}

/**
 * An estimate of the remaining time, such as `~40 s left`; empty if it is unknown or less than a second.
 *
 * @param {number | null} seconds
 * @param {boolean} isMinimum Whether it may take longer, because the durations of some steps are unknown.
 */
export function formatTimeLeft(seconds, isMinimum) {
  if (seconds === null || seconds < 1) return "";
  const unit_s = seconds < 10 ? 1 : seconds < 60 ? 5 : 60;
  const rounded = formatDuration(Math.round(seconds / unit_s) * unit_s).replace(/\.\d+| 0 s$/g, "");
  return isMinimum ? `at least ${rounded} left` : `~${rounded} left`;
}

/** @param {string} word */
export function capitalized(word) {
  return word[0].toUpperCase() + word.slice(1);
}

/** @param {FailureDetail} failure */
export function failureText(failure) {
  return `${failure.type_name}: ${failure.message}`;
}

/**
 * How many steps have which status, such as `5 steps: 3 done, 2 running`.
 *
 * @param {Map<string, number>} counts
 * @param {string} noun
 */
export function countsText(counts, noun = "step") {
  const total = [...counts.values()].reduce((sum, count) => sum + count, 0);
  return `${total.toLocaleString("en")} ${noun}s: ${[...counts].map(([status, count]) => `${count.toLocaleString("en")} ${status}`).join(", ")}`;
}

/**
 * The type and size of a value.
 *
 * @param {Preview} preview
 */
export function previewTitle({ type_name, note }) {
  return note ? `${type_name}, ${note}` : type_name;
}

/**
 * A preview as it is copied.
 *
 * @param {Preview} preview
 */
export function previewText({ kind, text, columns, rows }) {
  return kind === "text" ? text : tableText([columns, ...rows]);
}

/**
 * A table as it is copied, with tabs between columns, as spreadsheets expect.
 *
 * @param {string[][]} rows
 */
export function tableText(rows) {
  return rows.map((row) => row.map(spreadsheetCell).join("\t")).join("\n");
}

/**
 * A spreadsheet evaluates a cell that begins like a formula, and removes quotes. An apostrophe marks it as text.
 *
 * @param {string} text
 */
function spreadsheetCell(text) {
  const isNegativeNumber = /^-\d+(\.\d+)?(e[+-]?\d+)?$/.test(text);
  return /^[=+\-@"']/.test(text) && !isNegativeNumber ? `'${text}` : text;
}
