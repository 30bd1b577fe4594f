// @ts-check
// Creates elements from plain values. Text from users becomes textContent, never markup.

/** @import { Alert } from "./run_messages.d.ts" */

const SVG = "http://www.w3.org/2000/svg";
// A name in a reason. Other backticks are text of the user, as in the name of a file. Also in view/reports/html.py.
const NAME =
  /(?<=^|[;:] |[`)], |argument )`([^`]+)`(?= changed| (?:was|is|are|may|cannot|discards) | \(\d|, `| and \d)/m;

/**
 * Attributes by name; functions are event listeners. An attribute that is null, undefined or false is left out.
 *
 * @typedef {Node | string | null | undefined} Child
 * @typedef {{
 *   onclick?: (event: MouseEvent) => unknown,
 *   onkeydown?: (event: KeyboardEvent) => unknown,
 *   [name: string]: string | number | boolean | null | undefined | ((event: any) => unknown),
 * }} Attributes
 */

/**
 * @template {keyof HTMLElementTagNameMap} Name
 * @param {Name} name
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function element(name, attributes = {}, ...children) {
  return fill(document.createElement(name), attributes, children);
}

/**
 * @param {string} className
 * @param {string} text
 * @param {() => unknown} onclick
 * @param {Attributes} attributes
 */
export function createButton(className, text, onclick, attributes = {}) {
  return element("button", { class: className, type: "button", onclick, ...attributes }, text);
}

/**
 * The text of reasons, in which names are code.
 *
 * @param {string} text
 */
export function withCode(text) {
  return element("span", {}, ...text.split(NAME).map((part, i) => (i % 2 ? element("code", {}, part) : part)));
}

/**
 * The text of reasons, without the backticks around names.
 *
 * @param {string} text
 */
export function withoutMarks(text) {
  return text.split(NAME).join("");
}

/**
 * The facts about a step, node or link.
 *
 * @param {[string, Child][]} facts Names and values. Facts without a value are left out.
 */
export function createFacts(facts) {
  const rows = facts.flatMap(([name, value]) => (value ? [element("dt", {}, name), element("dd", {}, value)] : []));
  return element("dl", { class: "mpreg-facts" }, ...rows);
}

/**
 * @param {string} className
 * @param {string[]} columns
 * @param {boolean[]} numeric For each column, whether it contains numbers.
 * @param {HTMLTableRowElement[]} rows
 */
export function createTable(className, columns, numeric, rows) {
  const headings = columns.map((name, i) =>
    element("th", { scope: "col", class: numeric[i] ? "mpreg-number" : null }, name),
  );
  const head = element("thead", {}, element("tr", {}, ...headings));
  return element("table", { class: `mpreg-table ${className}` }, head, element("tbody", {}, ...rows));
}

/**
 * @template {keyof SVGElementTagNameMap} Name
 * @param {Name} name
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function svgElement(name, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, name), attributes, children);
}

/**
 * @template {Element} Filled
 * @param {Filled} target
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(target, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function")
      target.addEventListener(name.slice("on".length), /** @type {EventListener} */ (value));
    else if (value === true) target.setAttribute(name, "");
    else if (value !== null && value !== undefined && value !== false) target.setAttribute(name, String(value));
  }
  target.append(...children.filter((child) => child !== null && child !== undefined));
  return target;
}

/**
 * Sets the text of an element, unless it has that text already: the browser would lay it out again.
 *
 * @param {Element} target
 * @param {string} text
 */
export function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

/**
 * Shows the alerts of a header in an element of it, and gives its view the colour of a warning.
 *
 * @param {HTMLElement} target
 * @param {Alert[]} alerts
 */
export function showAlerts(target, alerts) {
  const key = JSON.stringify(alerts);
  if (target.dataset.shown === key) return;
  target.dataset.shown = key;
  target.hidden = !alerts.length;
  target.closest(".mpreg-run, .mpreg-wait")?.classList.toggle("mpreg-alerted", alerts.length > 0);
  target.replaceChildren(
    ...alerts.map(({ text, details }) => element("span", { class: "mpreg-alert", title: details }, text)),
  );
}

/**
 * The symbol of a status, from the `marks` of a scene.
 *
 * @template {string} Status
 * @param {Record<Status, string>} marks
 * @param {Status} status
 */
export function statusMark(marks, status) {
  const path = svgElement("path", { d: marks[status] });
  return svgElement(
    "svg",
    {
      class: `mpreg-mark mpreg-${status}`,
      viewBox: "0 0 16 16",
      "aria-hidden": "true",
    },
    path,
  );
}

/**
 * Definitions of arrow heads for the lines of an SVG.
 *
 * Each view has its own: a browser does not draw a marker that is defined in a hidden view.
 *
 * @param {Record<string, string>} classes The class of each kind of arrow head.
 * @param {number} size
 */
export function arrowHeads(classes, size) {
  const prefix = `mpreg-arrow-${Math.random().toString(36).slice(2)}`;
  const place = { markerWidth: size, markerHeight: size, refX: 7, refY: 4, markerUnits: "userSpaceOnUse" };
  const markers = Object.entries(classes).map(([kind, name]) => {
    const path = svgElement("path", { d: "M0 .5L7.5 4L0 7.5Z", class: name });
    return svgElement("marker", { id: `${prefix}-${kind}`, viewBox: "0 0 8 8", orient: "auto", ...place }, path);
  });
  return {
    element: svgElement("defs", {}, ...markers),
    /** @param {string} kind */
    url: (kind) => `url(#${prefix}-${kind})`,
  };
}

/**
 * A listener that calls `action` for Enter and the space bar, as a button does.
 *
 * @param {() => void} action
 */
export function onActivationKey(action) {
  return (/** @type {KeyboardEvent} */ event) => {
    if (event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    action();
  };
}
