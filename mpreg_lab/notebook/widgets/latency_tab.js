// @ts-check
// The tab Latency: a histogram or dots for each function, the calls of the chosen bar, what the caller waited,
// and where the time went.
// Python computes the chart (view/drawing/latency.py). Positions are percentages, so a new width needs no drawing.

import { laneName, legendItem, percent } from "./chart_tabs.js";
import { createButton, createTable, element, redraw } from "./dom.js";
import { capitalized, formatDuration } from "./text.js";

/** @import { ScaleLabel, Distribution, Dot, FunctionLatency, HistogramBar } from "./run_messages.d.ts" */
/** @import { CallRange, Latency, Scale, SlowStep, WaitBar } from "./run_messages.d.ts" */
/** @import { RunView } from "./run_view.js" */

const LISTED_CALLS = 10;
const MORE_CALLS = 50;
const MOST_CALLS = 500; // As in view/reports/state.py.
const MARK_LABEL_PX = 28;
/** @type {Record<string, string>} */
const PHASES = {
  queued: "The step was ready and a slot was free, but it had not begun: imports, a limit or a delay",
  "in transit": "Its call or its result was being sent",
  "copies and checks": "The node loaded, copied, compared or pickled values, before and after the function",
  computing: "The function used a processor",
  blocked: "The function had begun, and was held up by a service, a file, a lock or a busy processor",
  running: "The function ran, and its processor time is not known",
};
/** @type {Record<string, string>} */
const PARTS = {
  ...PHASES,
  "earlier attempts": "Attempts that failed, and the pauses after them",
  queued: "The step was ready, and waited for a slot, imports, a limit or a delay",
  "in the function": "The function ran",
};

export class LatencyTab {
  /** @param {RunView} run */
  constructor(run) {
    this.run = run;
    this.element = element("div", {
      class: "mpreg-page mpreg-latency-tab",
      onkeydown: (event) => this.handleKey(event),
    });
    /** @type {Latency | null | undefined} */
    this.shown = undefined;
    this.isByNode = false;
    /** @type {{ calls?: CallRange }} The bar that the user has chosen. Python names its calls. */
    this.wanted = {};
    this.chosenCount = 0;
  }

  update() {
    if (this.shown !== this.run.detail.latency) this.draw();
  }

  draw() {
    const { latency } = this.run.detail;
    this.shown = latency;
    const longest = Math.max(0, ...(latency?.bars ?? []).map(({ name }) => name.length));
    this.element.style.setProperty("--longest-name", `${7 * longest + 12}px`);
    if (!latency) redraw(this.element, this.run.createPending());
    else if (latency.functions.length)
      redraw(
        this.element,
        this.createChart(latency),
        ...createWaits(latency, this.isByNode),
        ...createShares(latency),
        ...this.createSlowest(),
      );
    else redraw(this.element, element("p", { class: "mpreg-muted" }, "No step has run yet."));
  }

  /**
   * The arrow keys move between the bars or dots of a row, and Escape closes the list of a bar.
   *
   * @param {KeyboardEvent} event
   */
  handleKey(event) {
    const { key, target } = event;
    if (key === "Escape" && this.wanted.calls && !this.run.openedSteps) {
      event.stopPropagation();
      this.closeList();
      return;
    }
    const row = target instanceof HTMLButtonElement ? target.closest(".mpreg-call-plot") : null;
    if (!row) return;
    const buttons = [...row.querySelectorAll("button")];
    const at = buttons.indexOf(/** @type {HTMLButtonElement} */ (target));
    const next = { ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: buttons.length - 1 }[key];
    if (next === undefined) return;
    event.preventDefault();
    buttons[next]?.focus();
  }

  /** @param {CallRange | undefined} calls */
  choose(calls) {
    this.wanted = calls ? { calls } : {};
    this.draw();
    this.run.look();
  }

  closeList() {
    const bar = this.element.querySelector('.mpreg-column[aria-pressed="true"]');
    this.choose(undefined);
    if (bar instanceof HTMLElement) bar.focus({ preventScroll: true });
  }

  // --- the chart ---

  /** @param {Latency} latency */
  createChart({ functions, columns, dot_scale }) {
    const toggle = () => {
      this.isByNode = !this.isByNode;
      if (this.wanted.calls && this.wanted.calls.node !== null) this.choose(undefined);
      else this.draw();
    };
    const canSplit = functions.some(({ nodes }) => nodes.length > 1);
    const byNode = createButton("mpreg-button mpreg-by-node", "By node", toggle, {
      "aria-pressed": String(this.isByNode),
      "data-key": "by node",
      title: "Show a row for each node",
    });
    const hasBars = functions.some(({ scale }) => scale);
    const hasFailed = functions.some(({ failed }) => failed);
    const legend = element(
      "div",
      { class: "mpreg-legend" },
      hasBars ? element("span", {}, "Click a bar to list its calls") : null,
      hasFailed ? legendItem("failed attempt", "mpreg-key-failed") : null,
    );
    const headings = createNumbers(columns, Object.fromEntries(columns.map((heading) => [heading, heading])));
    const parts = [latencyRow("mpreg-headings", element("div", {}, canSplit ? byNode : null), legend, headings)];
    functions.forEach((each, i) => {
      const scale = each.scale ?? dot_scale;
      // Consecutive rows of dots share an axis.
      const hasAxis = each.scale !== null || functions[i + 1]?.scale !== null;
      const nodes = this.isByNode && (each.scale || each.nodes.length > 1) && canSplit ? each.nodes : [];
      const rows = [each, ...nodes].map((row) => this.createRow(each, row, scale, columns));
      parts.push(
        element(
          "div",
          {
            class: `mpreg-function${hasAxis ? " mpreg-with-axis" : ""}`,
            "data-key": `function ${each.function}`,
            style: `--mpreg-colour:${this.run.coloursOf(each.function).colour ?? "var(--mpreg-computes)"}`,
          },
          ...rows,
          hasAxis ? createDurationAxis(scale) : null,
          this.wanted.calls?.function === each.function ? this.createList(each, this.wanted.calls) : null,
        ),
      );
    });
    return element("div", { class: "mpreg-chart mpreg-with-numbers" }, ...parts);
  }

  /**
   * @param {FunctionLatency} owner
   * @param {Distribution} row The function itself, or one of its nodes.
   * @param {Scale} scale
   * @param {string[]} columns
   */
  createRow(owner, row, scale, columns) {
    const isWhole = row === owner;
    const title = isWhole ? owner.function : row.node || "no node";
    const notes = isWhole ? owner.notes : row.is_slow ? ["slow"] : [];
    const name = element(
      "div",
      { class: "mpreg-row-name" },
      laneName(title),
      ...notes.map((note) => element("div", { class: "mpreg-row-note" }, note)),
      isWhole && owner.scale ? element("div", { class: "mpreg-muted" }, "calls, √ scale") : null,
    );
    const marks = row.marks.map(({ at, text }) =>
      element("i", { class: "mpreg-percentile", "data-mark": text, style: `left:${percent(at, 1)}` }),
    );
    const buttons = owner.scale
      ? row.bars.map((bar) => this.createBar(owner, row, scale, bar))
      : row.dots.map((dot) => this.createDot(dot, JSON.stringify([owner.function, row.node, dot.call.row])));
    // A row is one stop of the Tab key.
    const stop = buttons.find((button) => button.getAttribute("aria-pressed") === "true") ?? buttons[0];
    stop?.setAttribute("tabindex", "0");
    const reach = row.dots.at(-1)?.at;
    const plot = element(
      "div",
      { class: "mpreg-call-plot", role: "group", "aria-label": `Durations of ${owner.function}${onNode(row.node)}` },
      ...scale.labels.map(({ at }) => element("i", { class: "mpreg-grid-line", style: `left:${percent(at, 1)}` })),
      ...(isWhole ? owner.count_labels : []).map(({ at, text }) =>
        element("i", { class: "mpreg-count-line", style: `bottom:${percent(at, 1)}` }, element("span", {}, text)),
      ),
      reach === undefined ? null : element("i", { class: "mpreg-stem", style: `width:${percent(reach, 1)}` }),
      ...marks,
      ...buttons,
      ...(isWhole && owner.scale ? createMarkLabels(row.marks, row.numbers) : []),
    );
    const kind = `${owner.scale ? "mpreg-histogram" : "mpreg-dots"}${isWhole ? "" : " mpreg-of-node"}`;
    return latencyRow(kind, name, plot, createNumbers(columns, row.numbers));
  }

  /**
   * @param {FunctionLatency} owner
   * @param {Distribution} row
   * @param {Scale} scale
   * @param {HistogramBar} bar
   */
  createBar(owner, { node }, { edges_s, is_log }, { index, count, failed, height, is_peak }) {
    const low_s = is_log && index === 0 ? 0 : edges_s[index];
    const range = { function: owner.function, low_s, high_s: edges_s[index + 1], node, limit: LISTED_CALLS };
    const chosen = this.wanted.calls;
    // During a run, the edges can move. The list then keeps the range that was chosen.
    const isChosen = chosen !== undefined && isSameRange(chosen, range);
    if (isChosen) this.chosenCount = count;
    const text = `${callsText(count)}${failed ? ` (${failed.toLocaleString("en")} failed)` : ""} ${rangeText(range)}`;
    const toggle = () => {
      this.chosenCount = count;
      this.choose(isChosen ? undefined : range);
    };
    return element(
      "button",
      {
        class: "mpreg-column",
        type: "button",
        tabindex: "-1",
        title: text,
        "aria-label": text,
        "aria-pressed": String(isChosen),
        "data-key": JSON.stringify([owner.function, node, low_s]),
        style: `left:${percent(index, edges_s.length - 1)};width:${percent(1, edges_s.length - 1)}`,
        onclick: toggle,
      },
      element(
        "span",
        { class: "mpreg-column-fill", style: `height:${percent(height, 1)}` },
        is_peak ? element("span", { class: "mpreg-column-count" }, count.toLocaleString("en")) : null,
        failed ? element("i", { class: "mpreg-column-failed", style: `flex-grow:${failed}` }) : null,
        count > failed ? element("i", { class: "mpreg-column-done", style: `flex-grow:${count - failed}` }) : null,
      ),
    );
  }

  /**
   * @param {Dot} dot
   * @param {string} key
   */
  createDot({ call, at, level }, key) {
    const name = this.run.index.plans[call.row]?.name ?? this.run.scene.noun;
    const text = `${name}: ${call.failed ? "failed after " : ""}${formatDuration(call.ran_s)}${onNode(call.node)}`;
    return createButton(`mpreg-dot${call.failed ? " mpreg-dot-failed" : ""}`, "", () => this.run.openStep(call.row), {
      tabindex: "-1",
      title: text,
      "aria-label": text,
      "data-key": key,
      style: `left:${percent(at, 1)};--level:${level}`,
    });
  }

  // --- lists of calls ---

  /**
   * The calls of the chosen bar. The kernel adds their values, but it may be busy or gone.
   *
   * @param {FunctionLatency} owner
   * @param {CallRange} range
   */
  createList(owner, range) {
    const { detail, index } = this.run;
    const known = owner.calls.filter(
      ({ ran_s, node }) => range.low_s <= ran_s && ran_s < range.high_s && (range.node ?? node) === node,
    );
    const isAnswered = detail.chosen?.limit === range.limit && isSameRange(detail.chosen, range);
    const calls = isAnswered
      ? detail.chosen_calls
      : known.slice(0, range.limit).map((call) => {
          const { key, name, label } = index.plans[call.row] ?? { key: "", name: "", label: "" };
          return { ...call, name: label ? key : name, value: label };
        });
    const count = known.length || this.chosenCount;
    const limit = Math.min(MOST_CALLS, range.limit + MORE_CALLS);
    const more = createButton("mpreg-link", "Show more", () => this.choose({ ...range, limit }), {
      "data-key": "more",
    });
    const rest = element(
      "div",
      { class: "mpreg-muted mpreg-call-rest" },
      `The slowest ${calls.length} of ${count.toLocaleString("en")}. `,
      range.limit < MOST_CALLS ? more : null,
    );
    return element(
      "div",
      { class: "mpreg-call-list", role: "region", "aria-label": "Calls of the chosen bar" },
      element(
        "div",
        { class: "mpreg-head" },
        element("b", { role: "status" }, `${callsText(count)} ${rangeText(range)}`),
        createButton("mpreg-quiet", "Close", () => this.closeList(), { "data-key": "close" }),
      ),
      calls.length || isAnswered ? this.createCalls("mpreg-chosen-calls", calls) : this.run.createPending(),
      calls.length && calls.length < count ? rest : null,
    );
  }

  createSlowest() {
    const { slowest } = this.run.detail;
    if (!slowest.length || this.wanted.calls) return [];
    return [
      element("div", { class: "mpreg-head mpreg-section" }, element("b", {}, `Slowest ${this.run.scene.noun}s`)),
      this.createCalls("mpreg-slowest", slowest),
    ];
  }

  /**
   * @param {string} className
   * @param {SlowStep[]} calls
   */
  createCalls(className, calls) {
    const rows = calls.map(({ row, name, value, ran_s, node, failed }) => {
      const link = this.run.createStepLink(row, name);
      return element(
        "tr",
        { "data-key": `call ${row}` },
        element("td", { class: "mpreg-name" }, link),
        element("td", { class: "mpreg-number" }, formatDuration(ran_s)),
        element("td", {}, node, failed ? element("span", { class: "mpreg-call-failed" }, "failed") : null),
        element("td", { title: value }, value),
      );
    });
    const columns = [capitalized(this.run.scene.noun), "Ran", "Node", calls.some(({ value }) => value) ? "Input" : ""];
    return createTable(`mpreg-calls ${className}`, columns, [false, true, false, false], rows);
  }
}

/**
 * @param {CallRange} a
 * @param {CallRange} b
 */
function isSameRange(a, b) {
  return a.function === b.function && a.node === b.node && a.low_s === b.low_s && a.high_s === b.high_s;
}

/** @param {number} count */
function callsText(count) {
  return `${count.toLocaleString("en")} call${count === 1 ? "" : "s"}`;
}

/** @param {string | null} node */
function onNode(node) {
  return node ? ` on node ${node}` : "";
}

/** @param {CallRange} range */
function rangeText({ low_s, high_s, node }) {
  const from = low_s > 0 ? `of ${formatDuration(low_s)} to` : "below";
  return `${from} ${formatDuration(high_s)}${onNode(node)}`;
}

/**
 * @param {string} className
 * @param {HTMLElement[]} cells The name, the chart and the numbers.
 */
function latencyRow(className, ...cells) {
  return element("div", { class: `mpreg-lane mpreg-latency ${className}` }, ...cells);
}

/**
 * @param {string[]} columns
 * @param {Record<string, string>} texts
 */
function createNumbers(columns, texts) {
  const cells = columns.map((heading) =>
    element("span", { class: "mpreg-number", "data-column": heading }, texts[heading] ?? ""),
  );
  return element("div", { class: "mpreg-numbers" }, ...cells);
}

/** @param {Scale} scale */
function createDurationAxis({ labels, is_log }) {
  const ticks = labels.map(({ at, text }) => element("span", { style: `left:${percent(at, 1)}` }, text));
  return latencyRow(
    "mpreg-duration-axis",
    element("div", { class: "mpreg-muted" }, is_log ? "log scale" : ""),
    element("div", { class: "mpreg-ticks" }, ...ticks),
  );
}

/**
 * The names of the percentiles. A name that would cover the previous one moves aside.
 *
 * @param {ScaleLabel[]} marks
 * @param {Record<string, string>} numbers
 */
function createMarkLabels(marks, numbers) {
  return marks.map(({ text }, i) => {
    const least = marks.slice(0, i + 1).map(({ at }, j) => `${percent(at, 1)} + ${(i - j) * MARK_LABEL_PX}px`);
    const style = `left:min(max(${least.join()}), 100% - ${(marks.length - 1 - i) * MARK_LABEL_PX}px)`;
    return element("b", { class: "mpreg-percentile-name", style, title: `${text}: ${numbers[text]}` }, text);
  });
}

/** @param {string} phase */
function classOf(phase) {
  return `mpreg-share-${phase.replaceAll(" ", "-")}`;
}

/**
 * @param {Record<string, number>} parts The seconds of each phase.
 * @param {number} max_s The length of the axis.
 */
function createStack(parts, max_s) {
  const pieces = Object.entries(parts).map(([phase, phase_s]) =>
    element("i", {
      class: classOf(phase),
      style: `width:${percent(phase_s, max_s)}`,
      title: `${phase}: ${formatDuration(phase_s)}`,
    }),
  );
  return element("div", { class: "mpreg-track mpreg-stack" }, ...pieces);
}

/**
 * @param {string} title
 * @param {string[]} phases
 * @param {Record<string, string>} meanings
 */
function createHeading(title, phases, meanings) {
  const legend = phases.map((phase) => Object.assign(legendItem(phase, classOf(phase)), { title: meanings[phase] }));
  return element(
    "div",
    { class: "mpreg-head mpreg-section" },
    element("b", {}, title),
    element("div", { class: "mpreg-legend" }, ...legend),
  );
}

/**
 * The latency of each function: its mean in parts, and its percentiles.
 *
 * @param {Latency} latency
 * @param {boolean} isByNode
 */
function createWaits({ waits, wait_parts, columns }, isByNode) {
  if (!waits?.length) return [];
  const bars = waits.flatMap((bar) => [bar, ...(isByNode && bar.nodes.length > 1 ? bar.nodes : [])]);
  const max_s = Math.max(...bars.map((bar) => bar.mean_s));
  /** @param {string} sum Lines break only between its terms. */
  const terms = (sum) => sum.split(/ (?=\+ )/).flatMap((term) => [element("span", {}, term), " "]);
  /** @param {WaitBar} bar */
  const createRow = ({ name, parts, text, numbers, nodes }) =>
    latencyRow(
      `mpreg-caller${nodes.length ? "" : " mpreg-caller-on-node"}`,
      laneName(name || "no node"),
      element("div", {}, createStack(parts, max_s), element("div", { class: "mpreg-caller-parts" }, ...terms(text))),
      createNumbers(columns, numbers),
    );
  const headings = latencyRow(
    "mpreg-headings",
    element("div"),
    element("div", { class: "mpreg-legend" }, columns.length > 1 ? "mean of a call" : ""),
    createNumbers(columns, Object.fromEntries(columns.map((heading) => [heading, heading]))),
  );
  return [
    createHeading("What the caller waited", wait_parts, PARTS),
    element("div", { class: "mpreg-chart mpreg-with-numbers" }, headings, ...bars.map(createRow)),
  ];
}

/**
 * How the time of each function divides into phases.
 *
 * @param {Latency} latency
 */
function createShares({ bars, phases }) {
  const max_s = Math.max(...bars.map((bar) => bar.total_s));
  const rows = bars.map(({ name, parts, text }) =>
    latencyRow(
      "mpreg-phases",
      laneName(name),
      createStack(parts, max_s),
      element("span", { class: "mpreg-share-text" }, text),
    ),
  );
  // Otherwise, its short queue would seem to contradict that of the caller.
  const meaning = element("div", { class: "mpreg-legend" }, "without the wait for a busy slot");
  const headings = latencyRow("mpreg-headings", element("div"), meaning, element("div"));
  return [
    createHeading("Where the time went", phases, PHASES),
    element("div", { class: "mpreg-chart mpreg-with-numbers" }, headings, ...rows),
  ];
}
