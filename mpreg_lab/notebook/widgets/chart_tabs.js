// @ts-check
// The tabs with charts over time: the timeline of a run and the latencies of its functions.
// Positions are percentages of the axis, so nothing is drawn again when the width changes.

import { createButton, element, statusMark, svgElement } from "./dom.js";
import { formatDuration } from "./text.js";

/** @import { Bar, FaultBand, FunctionLatency, Lane, LoadLayer, Outage, Share, Span, Tick } from "./run_messages.d.ts" */
/** @import { Latency, Timeline } from "./run_messages.d.ts" */
/** @import { RunView } from "./run_view.js" */

const BAR_ROW_HEIGHT = 22;
const LOAD_HEIGHT = 60;
const FAULT_ROW_HEIGHT = 19;
const LANE_NAME_WIDTH = 180; // With the margins.
const CHARACTER_WIDTH = 6.2;
const MAX_DOTS = 150;
const SPAN_LAYERS = { waiting: 0, travelling: 1, running: 2 };
const PHASES = /** @type {const} */ (["waiting", "travelling", "computing", "running"]);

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
function legendItem(text, symbolClass, style = "") {
  return element("span", {}, element("i", { class: symbolClass, style }), text);
}

/** @param {string} name */
function laneName(name) {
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
  }

  update() {
    const { timeline } = this.run.detail;
    if (this.shown === timeline) return;
    this.shown = timeline;
    if (!timeline) {
      this.element.replaceChildren(this.run.createPending());
      return;
    }
    if (!timeline.lanes.length) {
      this.element.replaceChildren(element("p", { class: "mpreg-muted" }, "No step has been sent yet."));
      return;
    }
    const { lines, labels } = createAxis(timeline.ticks, timeline.end_s);
    const faults = timeline.faults.length ? this.createFaults(timeline.faults, timeline.end_s) : null;
    const lanes = timeline.lanes.map((lane) => this.createLane(lane, timeline.end_s));
    const chart = element("div", { class: "mpreg-chart" }, lines, faults, ...lanes);
    const axis = element("div", { class: "mpreg-axis" }, labels, this.createLegend(timeline));
    const { scrollTop } = this.element;
    const focused = this.foldButtons.findIndex((button) => button.matches(":focus"));
    this.element.replaceChildren(chart, axis);
    this.element.scrollTop = scrollTop;
    this.foldButtons[focused]?.focus({ preventScroll: true });
  }

  get foldButtons() {
    return [...this.element.querySelectorAll("button")].filter((button) => button.hasAttribute("aria-expanded"));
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
      const colour = name ? this.run.scene.steps.find((step) => step.function === name)?.colour : "var(--stroke)";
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
    // Running spans are drawn last, so that they cover the waiting spans of the same row.
    spans.sort((a, b) => SPAN_LAYERS[a.span.kind] - SPAN_LAYERS[b.span.kind]);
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
    return element("div", { class: "mpreg-lane" }, this.createLaneName(lane), track);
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
    const stepIndex = index.stepOf.get(bar.step) ?? 0;
    const step = scene.steps[stepIndex];
    const duration_s = span.end_s - span.start_s;
    const style =
      `left:${percent(span.start_s, end_s)};width:${percent(duration_s, end_s)};` +
      `top:${bar.row * BAR_ROW_HEIGHT + 4}px;--mpreg-colour:${step.colour};--mpreg-ink:${step.ink}`;
    if (span.kind !== "running")
      return element("div", {
        class: `mpreg-span mpreg-span-${span.kind}`,
        style,
      });

    const hasMark = ["failed", "retrying", "cancelled"].includes(bar.status);
    const attempt = bar.attempt > 1 || bar.status === "retrying" ? `, attempt ${bar.attempt}` : "";
    const title = `${step.name}${attempt}: ${bar.status}, ${formatDuration(duration_s)}`;
    const label = step.label || step.name;
    const textWidth = this.widthOf(duration_s, end_s) - (hasMark ? 24 : 10);
    return element(
      "button",
      {
        class:
          "mpreg-span mpreg-bar" +
          (hasMark ? ` mpreg-with-mark mpreg-${bar.status}` : "") +
          (!hasMark && this.widthOf(duration_s, end_s) > 8 ? " mpreg-with-gap" : "") +
          (bar.critical ? " mpreg-critical" : ""),
        style,
        title,
        "aria-label": title,
        type: "button",
        tabindex: "-1",
        onclick: () => this.run.openStep(stepIndex),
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
    const colours = new Map(this.run.scene.steps.map((step) => [step.function, step.colour]));
    const layers = timeline.lanes.flatMap((lane) => (this.isFolded(lane) ? lane.load : []));
    const marked = new Set(layers.flatMap((layer) => (layer.function ? [] : [layer.status])));
    const hasBars = timeline.lanes.some((lane) => !this.isFolded(lane));
    return element(
      "div",
      { class: "mpreg-legend" },
      ...[...colours].slice(0, 8).map(([name, colour]) => legendItem(name, "", `background:${colour}`)),
      ...[...marked].map((status) => legendItem(status, `mpreg-${status}`, "background:var(--stroke)")),
      hasBars ? legendItem("waiting", "mpreg-key-waiting") : null,
      hasBars ? legendItem("travelling", "mpreg-key-travelling") : null,
      hasBars && timeline.critical.length ? legendItem("critical path", "mpreg-key-critical") : null,
    );
  }
}

export class LatencyTab {
  /** @param {RunView} run */
  constructor(run) {
    this.run = run;
    this.element = element("div", { class: "mpreg-page" });
    /** @type {Latency | null | undefined} */
    this.shown = undefined;
  }

  update() {
    const { latency } = this.run.detail;
    if (this.shown === latency) return;
    this.shown = latency;
    if (!latency) this.element.replaceChildren(this.run.createPending());
    else if (latency.functions.length)
      this.element.replaceChildren(this.createCalls(latency), ...createShares(latency));
    else this.element.replaceChildren(element("p", { class: "mpreg-muted" }, "No step has run yet."));
  }

  /** @param {Latency} latency */
  createCalls({ functions, ticks }) {
    const max_s = Math.max(...functions.map((latency) => latency.max_s));
    const { lines, labels } = createAxis(ticks, max_s);
    const headings = ["p50", "p90", "p99", "max"].map((name) => element("span", { class: "mpreg-number" }, name));
    return element(
      "div",
      { class: "mpreg-chart mpreg-with-numbers" },
      element("div", { class: "mpreg-lane mpreg-latency mpreg-muted" }, element("div"), element("div"), ...headings),
      element("div", { class: "mpreg-rows" }, lines, ...functions.map((latency) => this.createCallRow(latency, max_s))),
      labels,
    );
  }

  /**
   * @param {FunctionLatency} latency
   * @param {number} max_s
   */
  createCallRow(latency, max_s) {
    const hasSeveral = latency.count > 1;
    const colour = this.run.scene.steps.find((step) => step.function === latency.function)?.colour;
    const every = Math.max(1, Math.floor(latency.runs_s.length / MAX_DOTS));
    const dots = latency.runs_s.filter((_, i) => i % every === 0);
    /** @param {number} at_s */
    const left = (at_s) => `left:${percent(at_s, max_s)}`;
    const track = element(
      "div",
      { class: "mpreg-track", style: `--mpreg-colour:${colour}` },
      element("i", {
        class: "mpreg-stem",
        style: `width:${percent(latency.max_s, max_s)}`,
      }),
      ...dots.map((run_s) => element("i", { class: "mpreg-dot", style: left(run_s) })),
      hasSeveral ? element("i", { class: "mpreg-median", style: left(latency.p50_s) }) : null,
    );
    const numbers = [latency.p50_s, latency.p90_s, latency.p99_s, latency.max_s];
    return element(
      "div",
      { class: "mpreg-lane mpreg-latency" },
      laneName(hasSeveral ? `${latency.function} (${latency.count})` : latency.function),
      track,
      ...numbers.map((value_s) => element("span", { class: "mpreg-number" }, formatDuration(value_s))),
    );
  }
}

/**
 * How much of the time of each function was waiting, travelling, computing and running without computing.
 *
 * @param {Latency} latency
 */
function createShares({ by_function }) {
  /** @param {Share} share */
  const total_s = (share) => share.waiting_s + share.travelling_s + share.running_s;
  const max_s = Math.max(...by_function.map(total_s));
  const rows = by_function.map((share) => {
    const parts = PHASES.map((phase) => {
      // Computing is a part of running.
      const phase_s = share[`${phase}_s`] - (phase === "running" ? share.computing_s : 0);
      const title = `${phase}: ${formatDuration(phase_s)}`;
      return element("i", {
        class: `mpreg-share-${phase}`,
        style: `width:${percent(phase_s, max_s)}`,
        title,
      });
    });
    const running = total_s(share) > 0 ? Math.round((100 * share.running_s) / total_s(share)) : 0;
    return element(
      "div",
      { class: "mpreg-lane mpreg-latency" },
      laneName(share.name),
      element("div", { class: "mpreg-track mpreg-stack" }, ...parts),
      element("span", { class: "mpreg-share-text" }, `${formatDuration(total_s(share))}, ${running}% running`),
    );
  });
  const legend = PHASES.map((phase) => legendItem(phase, `mpreg-share-${phase}`));
  return [
    element(
      "div",
      { class: "mpreg-head mpreg-section" },
      element("b", {}, "Where the time went"),
      element("div", { class: "mpreg-legend" }, ...legend),
    ),
    element("div", { class: "mpreg-chart mpreg-with-numbers" }, ...rows),
  ];
}
