// @ts-check
// The chart of a sweep. Python computes its marks as shares of the plot, so it fits any width: see view/drawing/sweeps.py.

import { element, permanent, redraw, setText, svgElement } from "./dom.js";

/** @import { Axis, ColourScale, Mark, SweepChart } from "./run_messages.d.ts" */

/** @typedef {"result" | "first" | "second"} ChartRole */
/** @typedef {Partial<Record<ChartRole, string>> & { fixed?: Record<string, string> }} ChartQuery */

const MANY_POINTS = 60;

/** @param {number} share */
function inPercent(share) {
  return `${(100 * share).toFixed(2)}%`;
}

export class SweepPlot {
  /**
   * @param {(items: number[]) => void} onSelect Receives the items of a mark, or none if the selection is removed.
   * @param {((choice: ChartQuery) => void) | null} onChoose null: the columns cannot be changed.
   */
  constructor(onSelect, onChoose = null) {
    this.onSelect = onSelect;
    this.onChoose = onChoose;
    this.choices = element("div", { class: "mpreg-sweep-choices" });
    this.picture = element("div", { class: "mpreg-sweep-picture" });
    this.caption = element("div", { class: "mpreg-sweep-caption" });
    this.note = element("div", { class: "mpreg-muted" });
    this.element = permanent(
      element("div", { class: "mpreg-sweep" }, this.choices, this.picture, this.caption, this.note),
    );
    /** @type {{ mark: Mark, button: HTMLButtonElement }[]} */
    this.marks = [];
    this.shownChart = "";
    this.shownChoices = "";
    /** The caption while the pointer is not on a mark. */
    this.restingText = "";
  }

  /**
   * @param {SweepChart} chart
   * @param {number[]} selected The numbers of the selected items.
   */
  show(chart, selected) {
    const choices = JSON.stringify([chart.columns, chart.selectors]);
    if (this.onChoose && this.shownChoices !== choices) this.showChoices(chart, this.onChoose);
    this.shownChoices = choices;
    const shown = JSON.stringify(chart);
    if (this.shownChart !== shown) this.draw(chart);
    this.shownChart = shown;
    const chosen = this.marks.find(({ mark }) => mark.items.includes(selected[0]));
    for (const each of this.marks) each.button.setAttribute("aria-pressed", String(each === chosen));
    this.restingText = chosen?.mark.text ?? chart.summary;
    const pointed = this.marks.find(({ button }) => button.matches(":hover, :focus-visible"));
    setText(this.caption, pointed?.mark.text ?? this.restingText);
    setText(this.note, chart.note);
  }

  /**
   * @param {SweepChart} chart
   * @param {(choice: ChartQuery) => void} onChoose
   */
  showChoices({ columns, selectors }, onChoose) {
    /**
     * @param {ChartRole} role
     * @param {string} label
     * @param {string[]} names
     * @param {string} none The text of the choice of no column.
     */
    const createSelect = (role, label, names, none = "") => {
      const options = names.map((name) => element("option", { value: name }, name || none));
      return createChoice(label, options, columns[role], (value) => onChoose({ [role]: value }));
    };
    const { first, parameters, results } = columns;
    const others = parameters.filter((name) => name !== first);
    /** @type {(HTMLElement | string)[]} */
    const choices = [
      createSelect("result", "Plotted result", results),
      "by",
      createSelect("first", "First parameter", [...parameters, ""], "(histogram)"),
    ];
    if (first && others.some((name) => name !== "#" || name === columns.second))
      choices.push("and", createSelect("second", "Second parameter", ["", ...others], "(nothing)"));
    for (const { name, values, chosen } of selectors) {
      const options = values.map((value) => element("option", { value }, value));
      const select = createChoice(`Value of ${name}`, options, chosen, (value) =>
        onChoose({ fixed: { [name]: value } }),
      );
      choices.push(element("label", {}, `${name} = `, select));
    }
    redraw(this.choices, ...choices);
  }

  /** @param {SweepChart} chart */
  draw(chart) {
    const charts = [chart, ...chart.panels];
    this.picture.style.setProperty("--left", `${chart.left_px}px`);
    redraw(
      this.picture,
      element("div", { class: "mpreg-sweep-panels" }, ...charts.map((each) => this.createPanel(each))),
      chart.legend ? createColourScale(chart.legend) : null,
    );
    const buttons = [...this.picture.querySelectorAll("button")];
    this.marks = charts.flatMap(({ marks }) => marks).map((mark, i) => ({ mark, button: buttons[i] }));
    // The chart is one stop of the key Tab.
    (buttons.find((button) => button === document.activeElement) ?? buttons[0])?.setAttribute("tabindex", "0");
  }

  /** @param {SweepChart} chart */
  createPanel(chart) {
    const plot = element(
      "div",
      {
        class: `mpreg-plot${chart.marks.length > MANY_POINTS ? " mpreg-plot-dense" : ""}`,
        role: "group",
        "aria-label": `Chart: ${chart.title}`,
        "data-kind": chart.kind,
        style: `height:${chart.height_px}px`,
        onkeydown: (event) => this.handleKey(event),
      },
      createPlotLines(chart),
      ...createAxisLabels(chart.x, "x"),
      ...createAxisLabels(chart.y, "y"),
      ...(chart.kind === "bars" ? chart.marks.map(createBarLabel) : []),
      ...chart.marks.map((mark) => this.createMark(mark, chart)),
    );
    return element(
      "div",
      { style: `--left:${chart.left_px}px` },
      chart.heading && !this.onChoose ? element("div", { class: "mpreg-panel-heading" }, chart.heading) : null,
      element("div", { class: "mpreg-axis-title" }, chart.y.title),
      plot,
      element("div", { class: "mpreg-axis-title mpreg-x-title" }, chart.x.title),
    );
  }

  /**
   * @param {Mark} mark
   * @param {SweepChart} chart
   */
  createMark(mark, { kind, legend }) {
    const { x, y, width, height = 0, colour } = mark;
    const place = width
      ? `left:${inPercent(x - width / 2)};bottom:${inPercent(y - height / 2)};width:${inPercent(width)};height:${inPercent(height)}`
      : `left:${inPercent(x)};bottom:${inPercent(y)}`;
    const classes = [width ? "mpreg-plot-area" : "mpreg-plot-point"];
    if (mark.is_failed) classes.push("mpreg-plot-failed");
    else if (legend && !colour) classes.push("mpreg-plot-empty");
    const point = () => setText(this.caption, mark.text);
    const leave = () => setText(this.caption, this.restingText);
    /** @param {MouseEvent} event */
    const select = (event) => {
      const button = /** @type {HTMLElement} */ (event.currentTarget);
      this.onSelect(button.getAttribute("aria-pressed") === "true" ? [] : mark.items);
    };
    return element(
      "button",
      {
        class: classes.join(" "),
        type: "button",
        tabindex: -1,
        "aria-label": mark.text,
        style: colour ? `${place};--mark:${colour};color:${mark.is_dark ? "#fff" : "#111"}` : place,
        "data-key": `mark ${mark.items[0]}`,
        onclick: select,
        onmouseenter: point,
        onfocus: point,
        onmouseleave: leave,
        onblur: leave,
      },
      mark.is_failed ? "✕" : kind === "bars" ? null : mark.label,
    );
  }

  /** @param {KeyboardEvent} event */
  handleKey(event) {
    if (event.key === "Escape" && this.marks.some(({ button }) => button.ariaPressed === "true")) {
      event.stopPropagation();
      this.onSelect([]);
      return;
    }
    const current = this.marks.findIndex(({ button }) => button === event.target);
    const next = markAfterKey(
      this.marks.map(({ mark }) => mark),
      current,
      event.key,
    );
    if (next === null) return;
    event.preventDefault();
    for (const { button } of this.marks) button.tabIndex = -1;
    this.marks[next].button.tabIndex = 0;
    this.marks[next].button.focus();
  }
}

/**
 * @param {string} label
 * @param {HTMLOptionElement[]} options
 * @param {string} chosen
 * @param {(value: string) => void} onChoose
 */
function createChoice(label, options, chosen, onChoose) {
  const select = element(
    "select",
    { "aria-label": label, "data-key": label, onchange: (event) => onChoose(event.currentTarget.value) },
    ...options,
  );
  select.value = chosen;
  return select;
}

/**
 * The mark to which a key moves the focus. null for other keys. Up and down stay in the column of a heat map.
 *
 * @param {{ x: number }[]} marks In reading order.
 * @param {number} current
 * @param {string} key
 */
export function markAfterKey(marks, current, key) {
  const last = marks.length - 1;
  if (key === "Home" || key === "End") return key === "Home" ? 0 : last;
  const step = { ArrowLeft: -1, ArrowUp: -1, ArrowRight: 1, ArrowDown: 1 }[key];
  if (!step) return null;
  const column = marks.flatMap(({ x }, i) => (x === marks[current].x ? [i] : []));
  const isVertical = key === "ArrowUp" || key === "ArrowDown";
  if (isVertical && column.length > 1) return column[column.indexOf(current) + step] ?? current;
  return Math.min(last, Math.max(0, current + step));
}

/**
 * The grid, the line through the points, and the ranges of marks that have several results.
 *
 * @param {SweepChart} chart
 */
function createPlotLines({ x, y, marks, kind, is_joined }) {
  const grid = [
    ...(x.has_grid ? x.labels.map(({ at }) => `M${at} 0V1`) : []),
    ...(y.has_grid ? y.labels.map(({ at }) => `M0 ${1 - at}H1`) : []),
  ];
  const paths = [svgElement("path", { class: "mpreg-plot-grid", d: grid.join("") })];
  const points = marks.filter((mark) => !mark.is_failed);
  if (is_joined) {
    const lower = points.map(({ x, y, reach }) => `${x},${1 - (reach?.[0] ?? y)}`);
    const upper = points.map(({ x, y, reach }) => `${x},${1 - (reach?.[1] ?? y)}`);
    const line = points.map(({ x, y }) => `${x},${1 - y}`);
    paths.push(
      svgElement("polygon", { class: "mpreg-plot-band", points: [...lower, ...upper.reverse()].join(" ") }),
      svgElement("polyline", { class: "mpreg-plot-line", points: line.join(" ") }),
    );
  } else if (kind === "line") {
    const ranges = points.map(({ x, reach }) => (reach ? `M${x} ${1 - reach[0]}V${1 - reach[1]}` : ""));
    paths.push(svgElement("path", { class: "mpreg-plot-line", d: ranges.join("") }));
  }
  return svgElement("svg", { viewBox: "0 0 1 1", preserveAspectRatio: "none", "aria-hidden": "true" }, ...paths);
}

/**
 * @param {Axis} axis
 * @param {"x" | "y"} name
 */
function createAxisLabels({ labels, room }, name) {
  return labels.map(({ at, text }) => {
    const style = name === "x" ? `left:${inPercent(at)};max-width:${inPercent(room)}` : `bottom:${inPercent(at)}`;
    return element("span", { class: `mpreg-${name}-label`, title: text, style }, text);
  });
}

/**
 * The number beside a bar, after the range of its results.
 *
 * @param {Mark} mark
 */
function createBarLabel({ x, y, width = 0, reach, label }) {
  const [from, to] = reach ?? [x + width / 2, x + width / 2];
  const range = element("i", { style: `left:${inPercent(from)};width:${inPercent(to - from)}` });
  const text = element("span", { style: `left:${inPercent(Math.max(to, x + width / 2))}` }, label);
  return element("div", { class: "mpreg-bar-label", style: `bottom:${inPercent(y)}` }, range, text);
}

/** @param {ColourScale} scale */
function createColourScale({ title, least, most, colours }) {
  const gradient = element("i", { style: `background:linear-gradient(to right,${colours.join()})` });
  return element("div", { class: "mpreg-colour-scale" }, element("b", {}, title), least, gradient, most);
}
