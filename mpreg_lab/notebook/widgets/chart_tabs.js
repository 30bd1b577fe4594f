// @ts-check
// The tab Timeline, and the parts that all charts over time share.
// Positions are percentages of the axis, so nothing is drawn again when the width changes.

import { createButton, element, redraw, statusMark, svgElement } from "./dom.js";
import { formatDuration } from "./text.js";

/** @import { Bar, FaultBand, Lane, LoadLayer, Outage, Span, Tick } from "./run_messages.d.ts" */
/** @import { Timeline } from "./run_messages.d.ts" */
/** @import { RunView } from "./run_view.js" */

const BAR_ROW_HEIGHT = 22;
const LOAD_HEIGHT = 60;
const FAULT_ROW_HEIGHT = 19;
const LANE_NAME_WIDTH = 180; // With the margins.
const CHARACTER_WIDTH = 6.2;
const ZOOM_FACTOR = 10;
const SHORTEST_WINDOW_S = 1e-5;
const DRAG_PX = 5;
const SPAN_LAYERS = { waiting: 0, travelling: 1, overhead: 1, running: 2 };
const MARKED = ["failed", "retrying", "cancelled"];

/**
 * @param {number} part
 * @param {number} whole
 */
export function percent(part, whole) {
  return `${whole > 0 ? (100 * part) / whole : 0}%`;
}

/**
 * @param {Tick[]} ticks
 * @param {number} end_s
 */
function createAxis(ticks, end_s) {
  /** @param {Tick} tick */
  const style = (tick) => `left:${percent(tick.at_s, end_s)}`;
  return {
    lines: element("div", { class: "mpreg-lines" }, ...ticks.map((tick) => element("i", { style: style(tick) }))),
    labels: element(
      "div",
      { class: "mpreg-ticks" },
      ...ticks.map((tick) => element("span", { style: style(tick) }, tick.label)),
    ),
  };
}

/**
 * @param {string} text
 * @param {string} symbolClass
 * @param {string} style
 */
export function legendItem(text, symbolClass, style = "") {
  return element("span", {}, element("i", { class: symbolClass, style }), text);
}

/** @param {string} name */
export function laneName(name) {
  return element("div", { class: "mpreg-lane-name", title: name }, name);
}

export class TimelineTab {
  /** @param {RunView} run */
  constructor(run) {
    this.run = run;
    this.element = element("div", { class: "mpreg-page mpreg-timeline" });
    /** @type {Timeline | null | undefined} */
    this.shown = undefined;
    /** @type {Set<string | null>} The nodes whose lanes the user has unfolded. */
    this.unfolded = new Set();
    /** @type {{ window?: [number, number] }} The seconds that the user has zoomed into. Python draws them. */
    this.wanted = {};
    this.hint = element("span", { class: "mpreg-muted" });
    this.zoomOut = createButton("mpreg-quiet", "−", () => this.zoom(1 / ZOOM_FACTOR), { "aria-label": "Zoom out" });
    this.fit = createButton("mpreg-quiet", "Whole run", () => this.showWindow(0, Infinity));
    const zoomIn = createButton("mpreg-quiet", "+", () => this.zoom(ZOOM_FACTOR), { "aria-label": "Zoom in" });
    this.content = element("div", { onpointerdown: (event) => this.select(event) });
    this.element.append(
      element("div", { class: "mpreg-zoom" }, this.hint, this.zoomOut, this.fit, zoomIn),
      this.content,
    );
  }

  /**
   * @param {number} start_s
   * @param {number} end_s
   */
  showWindow(start_s, end_s) {
    const isWhole = end_s - start_s >= (this.run.state.duration_s ?? this.run.now_s()) * 0.999;
    this.wanted = isWhole ? {} : { window: [start_s, Math.max(end_s, start_s + SHORTEST_WINDOW_S)] };
    const before = this.run.detail;
    this.run.look();
    if (!isWhole) this.run.expectResponse(() => this.run.detail !== before);
  }

  /**
   * @param {number} factor
   * @param {number} share The point of the axis that stays where it is, from 0 to 1.
   */
  zoom(factor, share = 0.5) {
    if (!this.shown) return;
    const { from_s, end_s } = this.shown;
    const start_s = Math.max(0, from_s + share * end_s * (1 - 1 / factor));
    this.showWindow(start_s, start_s + end_s / factor);
  }

  /**
   * Where the pointer is on the axis, from 0 to 1.
   *
   * @param {MouseEvent} event
   */
  shareAt({ clientX }) {
    const { left, width } = (this.content.querySelector(".mpreg-lines") ?? this.content).getBoundingClientRect();
    return Math.min(1, Math.max(0, (clientX - left) / width));
  }

  /**
   * Zooms into the time over which the pointer is dragged.
   *
   * @param {PointerEvent} down
   */
  select(down) {
    if (down.button !== 0 || !this.shown) return;
    const { from_s, end_s } = this.shown;
    const band = element("b", { class: "mpreg-selection" });
    const drag = new AbortController();
    /** @type {number[]} */
    let shares = [];
    /** @param {PointerEvent} event */
    const move = (event) => {
      if (Math.abs(event.clientX - down.clientX) < DRAG_PX) return;
      this.content.setPointerCapture(down.pointerId); // The bar below then receives no click.
      shares = [down, event].map((end) => this.shareAt(end)).sort((a, b) => a - b);
      band.style.cssText = `left:${percent(shares[0], 1)};width:${percent(shares[1] - shares[0], 1)}`;
      this.content.querySelector(".mpreg-lines")?.append(band);
    };
    const stop = () => {
      drag.abort();
      band.remove();
      if (shares[0] < shares[1]) this.showWindow(from_s + shares[0] * end_s, from_s + shares[1] * end_s);
    };
    addEventListener("pointermove", move, { signal: drag.signal });
    for (const end of ["pointerup", "pointercancel"]) addEventListener(end, stop, { signal: drag.signal });
  }

  update() {
    const { timeline } = this.run.detail;
    if (this.shown === timeline) return;
    this.shown = timeline;
    const isMerged = timeline?.lanes.some((lane) => lane.bars.some((bar) => bar.count > 1));
    this.hint.textContent = isMerged ? "Narrow bars are merged. Click one, or drag, to zoom." : "";
    this.zoomOut.disabled = this.fit.disabled = !this.wanted.window;
    if (!timeline) {
      redraw(this.content, this.run.createPending());
      return;
    }
    if (!timeline.lanes.length) {
      const text = this.wanted.window ? "No step ran in this time." : "No step has been sent yet.";
      redraw(this.content, element("p", { class: "mpreg-muted" }, text));
      return;
    }
    const { lines, labels } = createAxis(timeline.ticks, timeline.end_s);
    const faults = timeline.faults.length ? this.createFaults(timeline.faults, timeline.end_s) : null;
    const lanes = timeline.lanes.map((lane) => this.createLane(lane, timeline.end_s));
    const chart = element("div", { class: "mpreg-chart" }, lines, faults, ...lanes);
    const axis = element("div", { class: "mpreg-axis" }, labels, this.createLegend(timeline));
    redraw(this.content, chart, axis);
  }

  /** @param {Lane} lane */
  isFolded({ node, load }) {
    return load.length > 0 && !this.unfolded.has(node);
  }

  /** @param {Lane} lane */
  createLaneName(lane) {
    const name = laneName(lane.node ?? "no node");
    if (!lane.load.length) return name;
    const isFolded = this.isFolded(lane);
    const toggle = () => {
      if (!this.unfolded.delete(lane.node)) this.unfolded.add(lane.node);
      this.shown = null;
      this.update();
    };
    const button = createButton("mpreg-link", isFolded ? "Unfold" : "Fold", toggle, {
      "aria-expanded": String(!isFolded),
      "aria-label": `${isFolded ? "Unfold" : "Fold"} ${name.textContent}`,
    });
    const most = element("div", { class: "mpreg-muted" }, `up to ${lane.rows.toLocaleString("en")} at once`);
    return element("div", {}, element("div", { class: "mpreg-lane-head" }, name, most, button));
  }

  /**
   * How many attempts ran at each time, as stacked areas.
   *
   * @param {LoadLayer[]} load
   * @param {number} rows
   */
  createLoad(load, rows) {
    const paths = load.map(({ function: name, status, heights }) => {
      const outline = heights.map((height, i) => `V${rows - height}H${i + 1}`).join("");
      const colour = name ? this.run.coloursOf(name).colour : "var(--stroke)";
      const look = { class: `mpreg-${status}`, style: `fill:${colour}`, d: `M0 ${rows}${outline}V${rows}Z` };
      return svgElement("path", look, svgElement("title", {}, name || status));
    });
    const place = { viewBox: `0 0 ${load[0].heights.length} ${rows}`, preserveAspectRatio: "none" };
    return svgElement(
      "svg",
      { class: "mpreg-lane-load", role: "img", "aria-label": "Running steps", ...place },
      ...paths,
    );
  }

  /**
   * A lane with the faults in the cluster during the run.
   *
   * @param {FaultBand[]} faults
   * @param {number} end_s
   */
  createFaults(faults, end_s) {
    const rows = Math.max(...faults.map((fault) => fault.row)) + 1;
    const track = element("div", {
      class: "mpreg-track",
      style: `height:${rows * FAULT_ROW_HEIGHT + 6}px`,
    });
    for (const fault of faults) {
      const duration_s = fault.end_s - fault.start_s;
      const title = duration_s > 0 ? `${fault.text}, for ${formatDuration(duration_s)}` : fault.text;
      const start = percent(fault.start_s, end_s);
      const top = `top:${fault.row * FAULT_ROW_HEIGHT + 4}px`;
      const textPlace = fault.before ? `right:calc(100% - ${start} + 4px)` : `left:calc(${start} + 6px)`;
      track.append(
        element("i", {
          class: `mpreg-fault mpreg-${fault.tone}`,
          style: `left:${start};width:${percent(duration_s, end_s)};${top}`,
          title,
        }),
        element(
          "span",
          { class: "mpreg-fault-text", style: `${textPlace};${top}`, title },
          `${fault.mark} ${fault.text}`,
        ),
      );
    }
    const name = element("div", { class: "mpreg-lane-name mpreg-muted" }, "faults");
    return element("div", { class: "mpreg-lane mpreg-faults" }, name, track);
  }

  /**
   * @param {Lane} lane
   * @param {number} end_s
   */
  createLane(lane, end_s) {
    const { rows, bars, outages, load } = lane;
    const isFolded = this.isFolded(lane);
    const spans = (isFolded ? [] : bars).flatMap((bar) => bar.spans.map((span) => ({ bar, span })));
    // Bars have a minimum width, so they overlap. No neighbour may take the click on a merged bar, or hide a failure.
    const hasMerged = bars.some((bar) => bar.count > 1);
    /** @param {Bar} bar */
    const rank = (bar) => (hasMerged && MARKED.includes(bar.status) ? 2 : Number(bar.count > 1));
    // Running spans are drawn last, so that they cover the waiting spans of the same row.
    spans.sort((a, b) => SPAN_LAYERS[a.span.kind] - SPAN_LAYERS[b.span.kind] || rank(a.bar) - rank(b.bar));
    const track = element(
      "div",
      { class: "mpreg-track", style: `height:${(isFolded ? LOAD_HEIGHT : rows * BAR_ROW_HEIGHT) + 6}px` },
      isFolded ? this.createLoad(load, rows) : null,
      ...outages.map((outage) => this.createOutage(outage, end_s)),
      ...spans.map(({ bar, span }) => this.createSpan(bar, span, end_s)),
      // A folded lane keeps the set-ups themselves, in its first row.
      ...bars.flatMap((bar) =>
        bar.set_ups
          .filter((setUp) => !(isFolded && setUp.waited))
          .map((setUp) => this.createSetUp(setUp, isFolded ? 0 : bar.row, end_s)),
      ),
    );
    return element("div", { class: "mpreg-lane", "data-key": `lane ${lane.node}` }, this.createLaneName(lane), track);
  }

  /**
   * @param {Bar["set_ups"][number]} setUp
   * @param {number} row
   * @param {number} end_s
   */
  createSetUp(setUp, row, end_s) {
    const duration_s = setUp.end_s - setUp.start_s;
    const hasText = this.widthOf(duration_s, end_s) - 10 > setUp.text.length * CHARACTER_WIDTH;
    return element(
      "div",
      {
        class: `mpreg-span mpreg-set-up mpreg-queued${setUp.waited ? " mpreg-waited" : ""}`,
        style:
          `left:${percent(setUp.start_s, end_s)};width:${percent(duration_s, end_s)};` +
          `top:${row * BAR_ROW_HEIGHT + 4}px`,
      },
      hasText ? setUp.text : null,
    );
  }

  /**
   * @param {Outage} outage
   * @param {number} end_s
   */
  createOutage(outage, end_s) {
    const duration_s = outage.end_s - outage.start_s;
    // Bars of a paused node would cover the text.
    const hasText = outage.kind !== "paused" && this.widthOf(duration_s, end_s) > 16 + 6 * outage.kind.length;
    return element(
      "div",
      {
        class: `mpreg-outage mpreg-${outage.tone}`,
        style: `left:${percent(outage.start_s, end_s)};width:${percent(duration_s, end_s)}`,
        title: outage.kind,
      },
      hasText ? outage.kind : null,
    );
  }

  /**
   * @param {Bar} bar
   * @param {Span} span
   * @param {number} end_s
   */
  createSpan(bar, span, end_s) {
    const { scene, index } = this.run;
    const { colour, ink } = this.run.coloursOf(bar.function);
    const duration_s = span.end_s - span.start_s;
    const style =
      `left:${percent(span.start_s, end_s)};width:${percent(duration_s, end_s)};` +
      `top:${bar.row * BAR_ROW_HEIGHT + 4}px;--mpreg-colour:${colour};--mpreg-on-colour:${ink}`;
    if (span.kind !== "running")
      return element("div", {
        class: `mpreg-span mpreg-span-${span.kind}`,
        style,
        title: span.kind === "overhead" ? `copies and checks: ${formatDuration(duration_s)}` : "",
      });

    const hasMark = MARKED.includes(bar.status);
    const attempt = bar.attempt > 1 || bar.status === "retrying" ? `, attempt ${bar.attempt}` : "";
    const step = bar.count === 1 ? index.plans[bar.key] : undefined;
    const label = step ? step.label || step.name : `${bar.count.toLocaleString("en")} ${scene.noun}s`;
    const title = `${step ? step.name + attempt : label}: ${bar.status}, ${formatDuration(bar.ran_s)}`;
    const textWidth = this.widthOf(duration_s, end_s) - (hasMark ? 24 : 10);
    /** @param {MouseEvent} event A narrow bar is wider than its time, which must stay in sight. */
    const zoomIn = (event) => {
      const at_s = Math.min(span.end_s, Math.max(span.start_s, this.shareAt(event) * end_s));
      this.zoom(ZOOM_FACTOR, at_s / end_s);
    };
    return element(
      "button",
      {
        class:
          "mpreg-span mpreg-bar" +
          (step ? "" : " mpreg-merged") +
          (hasMark ? ` mpreg-with-mark mpreg-${bar.status}` : "") +
          (!hasMark && this.widthOf(duration_s, end_s) > 8 ? " mpreg-with-gap" : "") +
          (bar.critical ? " mpreg-critical" : ""),
        style,
        title,
        "aria-label": title,
        type: "button",
        tabindex: "-1",
        "data-key": `bar ${bar.key} ${bar.attempt}`,
        onclick: (event) => (step ? this.run.openStep(bar.key) : zoomIn(event)),
      },
      hasMark ? statusMark(scene.marks, bar.status) : null,
      textWidth > label.length * CHARACTER_WIDTH ? element("span", {}, label) : null,
    );
  }

  /**
   * About how many pixels a part of the axis takes.
   *
   * @param {number} duration_s
   * @param {number} end_s
   */
  widthOf(duration_s, end_s) {
    return (duration_s / end_s) * (this.run.width - LANE_NAME_WIDTH);
  }

  /** @param {Timeline} timeline */
  createLegend(timeline) {
    const { colours } = this.run.scene;
    const layers = timeline.lanes.flatMap((lane) => (this.isFolded(lane) ? lane.load : []));
    const marked = new Set(layers.flatMap((layer) => (layer.function ? [] : [layer.status])));
    const hasBars = timeline.lanes.some((lane) => !this.isFolded(lane));
    const bars = timeline.lanes.flatMap((lane) => (this.isFolded(lane) ? [] : lane.bars));
    const hasOverhead = bars.some((bar) => bar.spans.some((span) => span.kind === "overhead"));
    return element(
      "div",
      { class: "mpreg-legend" },
      ...colours.slice(0, 8).map(([name, colour]) => legendItem(name, "", `background:${colour}`)),
      ...[...marked].map((status) => legendItem(status, `mpreg-${status}`, "background:var(--stroke)")),
      hasBars ? legendItem("queued", "mpreg-key-waiting") : null,
      hasBars ? legendItem("in transit", "mpreg-key-travelling") : null,
      hasOverhead ? legendItem("copies and checks", "mpreg-key-overhead") : null,
      hasBars && timeline.critical.length ? legendItem("critical path", "mpreg-key-critical") : null,
    );
  }
}
