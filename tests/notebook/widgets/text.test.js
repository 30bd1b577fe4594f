import assert from "node:assert/strict";
import { test } from "node:test";
import {
  countsText,
  formatClock,
  formatKnownDuration,
  formatTimeLeft,
  previewText,
  previewTitle,
} from "../../../mpreg_lab/notebook/widgets/text.js";

// test_javascript.py compares formatDuration with its twin in Python.

test("a duration that is not known yet has no text", () => {
  assert.deepEqual([null, 0, 1.5].map(formatKnownDuration), ["", "0 µs", "1.50 s"]);
});

test("a running clock always shows tenths and never a negative time", () => {
  assert.deepEqual([-0.2, 0, 9.96, 59.9, 125].map(formatClock), ["0.0 s", "0.0 s", "10.0 s", "59.9 s", "2 min 5 s"]);
});

test("the remaining time is rounded, more so the longer it is", () => {
  const texts = [1.4, 9.6, 12, 58, 61, 170, 3700].map((seconds) => formatTimeLeft(seconds, false));

  assert.deepEqual(texts, [
    "~1 s left",
    "~10 s left",
    "~10 s left",
    "~1 min left",
    "~1 min left",
    "~3 min left",
    "~1 h 2 min left",
  ]);
  assert.equal(formatTimeLeft(30, true), "at least 30 s left");
});

test("there is no text for a remaining time that is unknown or nearly over", () => {
  assert.deepEqual(
    [null, 0.9, -5].map((seconds) => formatTimeLeft(seconds, false)),
    ["", "", ""],
  );
});

test("statuses are counted in the order in which they came", () => {
  const counts = new Map([
    ["done", 3],
    ["running", 2],
  ]);

  assert.equal(countsText(counts), "5 steps: 3 done, 2 running");
});

test("a table is copied with tabs, a text as it is", () => {
  const table = { kind: "table", columns: ["a", "b"], rows: [["1", "2"]] };

  assert.equal(previewText(table), "a\tb\n1\t2");
  assert.equal(previewText({ kind: "text", text: "a  b" }), "a  b");
});

test("a copied cell that a spreadsheet would interpret stays text, and a number stays a number", () => {
  const copied = (cell) => previewText({ kind: "table", columns: [cell], rows: [[cell]] });

  for (const text of ["=A1*2", "+49 30 1234", "+5", "-O2", "-1+2", "-", "-inf", "@home", '"a" b', "'a'"])
    assert.equal(copied(text), `'${text}\n'${text}`);
  for (const same of ["-3", "-0.25", "-1e-05", "-1.5e+20", "3", "a=b", "a-b", 'a "b"', ""])
    assert.equal(copied(same), `${same}\n${same}`);
});

test("the title of a preview has its size if that is known", () => {
  assert.equal(previewTitle({ type_name: "DataFrame", note: "2 rows" }), "DataFrame, 2 rows");
  assert.equal(previewTitle({ type_name: "int", note: "" }), "int");
});
