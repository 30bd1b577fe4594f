import assert from "node:assert/strict";
import { test } from "node:test";
import {
  edgesAlong,
  linksOf,
  nextBox,
  nextCell,
  related,
  scrollInto,
} from "../../../mpreg_lab/notebook/widgets/graph_geometry.js";

const [LEFT, RIGHT, UP, DOWN] = [[-1, 0], [1, 0], [0, -1], [0, 1]]; // biome-ignore format: one line reads better

//    0
//   / \
//  1   2   4
//   \ /
//    3
const EDGES = [
  { source: 0, target: 1 },
  { source: 0, target: 2 },
  { source: 1, target: 3 },
  { source: 2, target: 3 },
];
const BOXES = [
  [50, 0],
  [0, 50],
  [100, 50],
  [50, 100],
  [200, 50],
].map(([x, y]) => ({ x, y, width: 40, height: 20 }));
const LINKS = linksOf(BOXES.length, EDGES);

test("what a box needs and what needs it are related, its neighbours are not", () => {
  const { boxes, edges } = related(LINKS, 1);

  assert.deepEqual(boxes, new Set([0, 1, 3]));
  assert.deepEqual(edges, new Set([0, 2]));
  assert.deepEqual(related(LINKS, 4), { boxes: new Set([4]), edges: new Set() });
});

test("an arrow key follows an edge, or else goes to the nearest box in that direction", () => {
  assert.equal(nextBox(BOXES, LINKS, 1, DOWN), 3);
  assert.equal(nextBox(BOXES, LINKS, 3, UP), 1);
  assert.equal(nextBox(BOXES, LINKS, 2, RIGHT), 4);
  assert.equal(nextBox(BOXES, LINKS, 4, LEFT), 2);
});

test("an arrow key that leads nowhere stays where it is", () => {
  assert.equal(nextBox(BOXES, LINKS, 0, UP), 0);
  assert.equal(nextBox(BOXES, LINKS, 4, RIGHT), 4);
});

test("the edges along a path are those between its neighbours", () => {
  assert.deepEqual(edgesAlong(EDGES, [0, 2, 3]), new Set([1, 3]));
  assert.deepEqual(edgesAlong(EDGES, [0]), new Set());
  const isTable = (/** @type {number} */ box) => box === 2;
  assert.deepEqual(edgesAlong(EDGES, [0, 3], isTable), new Set([1, 3]));
});

test("scrolling shows all of a range, or its beginning if it is too long", () => {
  assert.equal(scrollInto(20, 30, 0, 100), 0);
  assert.equal(scrollInto(-20, 30, 0, 100), -20);
  assert.equal(scrollInto(90, 130, 0, 100), 30);
  assert.equal(scrollInto(50, 300, 0, 100), 50);
});

test("keys move within a table, and arrow keys leave it at its borders", () => {
  const lengths = [3, 3, 3, 1];
  assert.deepEqual(nextCell(lengths, [1, 1], "ArrowRight"), [1, 2]);
  assert.deepEqual(nextCell(lengths, [2, 2], "ArrowDown"), [3, 0]);
  assert.deepEqual(nextCell(lengths, [2, 2], "PageUp"), [0, 2]);
  assert.deepEqual(nextCell(lengths, [1, 0], "End"), [1, 2]);
  assert.equal(nextCell(lengths, [1, 2], "ArrowRight"), null);
  assert.equal(nextCell(lengths, [0, 1], "ArrowUp"), null);
  assert.equal(nextCell(lengths, [1, 1], "Enter"), null);
});
