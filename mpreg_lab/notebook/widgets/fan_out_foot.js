// @ts-check
// The foot of a folded fan-out in the graph: a small histogram, its time and its retries. Python computes them, in
// view/drawing/fan_outs.py.

import { redraw, svgElement } from "./dom.js";

/** @import { FanOutFacts, PictureNode, Tiles } from "./run_messages.d.ts" */

const FOOT_HISTOGRAM_PX = 18;
const FOOT_LEAST_BAR_PX = 2;

/**
 * @param {PictureNode} node
 * @param {Tiles} tiles
 */
export function createFoot(node, tiles) {
  const group = svgElement("g", { class: "mpreg-foot" });
  let shown = "";
  return {
    element: group,
    /** @param {FanOutFacts | undefined} facts */
    show(facts) {
      const key = JSON.stringify(facts ?? null);
      if (shown === key) return;
      shown = key;
      redraw(group, ...(facts ? footParts(node, tiles, facts) : []));
    },
  };
}

/**
 * @param {PictureNode} node
 * @param {Tiles} tiles
 * @param {FanOutFacts} facts
 */
function footParts(node, tiles, { took, each, title, columns, bars, retried, retried_tiles }) {
  const left = tiles.x;
  const right = node.x + node.width - (tiles.x - node.x);
  const textY = node.y + node.height - 8;
  const bottom = textY - 14;
  const pitch = (right - left) / columns;
  const rectangles = bars.flatMap(({ index, count, failed, height }) => {
    const whole = Math.max(FOOT_LEAST_BAR_PX, height * FOOT_HISTOGRAM_PX);
    const place = { x: left + index * pitch, y: bottom - whole, width: Math.max(1, pitch - 1) };
    const done = svgElement("rect", { class: "mpreg-foot-bar", ...place, height: whole });
    if (!failed) return [done];
    const part = Math.max(FOOT_LEAST_BAR_PX, (whole * failed) / count);
    return [done, svgElement("rect", { class: "mpreg-foot-failures", ...place, height: part })];
  });
  // Half of the square, so that its state can still be seen.
  const halves = retried_tiles.map((tile) => {
    const x = tiles.x + (tile % tiles.columns) * (tiles.size_px + tiles.gap_px);
    const y = tiles.y + Math.floor(tile / tiles.columns) * (tiles.size_px + tiles.gap_px);
    return `M${x} ${y}h${tiles.size_px}v${tiles.size_px / 2}H${x}Z`;
  });
  const area = { x: left, y: bottom - FOOT_HISTOGRAM_PX, width: right - left, height: FOOT_HISTOGRAM_PX };
  return [
    svgElement("path", { class: "mpreg-retried-tiles", d: halves.join("") }),
    svgElement(
      "g",
      {},
      title ? svgElement("title", {}, title) : null,
      svgElement("rect", { ...area, fill: "transparent" }),
      ...rectangles,
      svgElement("path", { class: "mpreg-foot-axis", d: `M${left} ${bottom + 0.5}H${right}` }),
    ),
    svgElement("text", { class: "mpreg-foot-time", x: left, y: textY }, took),
    svgElement("text", { class: retried ? "mpreg-foot-retried" : "mpreg-foot-each", x: right, y: textY }, each),
  ];
}
