import assert from "node:assert/strict";
import { test } from "node:test";
import { isDark } from "../../../mpreg_lab/notebook/widgets/theme.js";

const grey = (brightness, alpha = 1) => [brightness, brightness, brightness, alpha];
const [BLACK, WHITE, CLEAR] = [grey(0), grey(1), grey(0, 0)];

test("the nearest opaque background decides, whatever the text and the page behind it are", () => {
  assert.equal(isDark([CLEAR, WHITE, BLACK], WHITE), false);
  assert.equal(isDark([CLEAR, BLACK, WHITE], BLACK), true);
  assert.equal(isDark([grey(0.49)], BLACK), true);
  assert.equal(isDark([grey(0.51)], WHITE), false);
});

test("a translucent background is mixed with those behind it", () => {
  assert.equal(isDark([grey(1, 0.1), BLACK], WHITE), true);
  assert.equal(isDark([grey(1, 0.9), BLACK], WHITE), false);
});

test("a page without a background is dark if its text is light", () => {
  assert.equal(isDark([CLEAR, CLEAR], grey(0.8)), true);
  assert.equal(isDark([grey(0, 0.05)], grey(0.2)), false);
});
