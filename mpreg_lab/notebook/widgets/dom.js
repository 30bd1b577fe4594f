// @ts-check
// Creates elements from plain values, and updates those of the page. Text from users becomes textContent, never markup.

/** @import { Alert } from "./run_messages.d.ts" */

const SVG = "http://www.w3.org/2000/svg";
// A name in a reason. Other backticks are text of the user, as in the name of a file. Also in view/reports/html.py.
const NAME =
  /(?<=^|[;:] |[`)], |argument )`([^`]+)`(?= changed| (?:was|is|are|may|cannot|discards) | \(\d|, `| and \d)/m;

/** @type {WeakMap<EventTarget, Record<string, (event: any) => unknown>>} The listeners of elements, by type. */
const LISTENERS = new WeakMap();
/** @type {WeakSet<Node>} */
const PERMANENT = new WeakSet();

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
      setListeners(target, { ...LISTENERS.get(target), [name.slice("on".length)]: value });
    else if (value === true) target.setAttribute(name, "");
    else if (value !== null && value !== undefined && value !== false) target.setAttribute(name, String(value));
  }
  target.append(...children.filter((child) => child !== null && child !== undefined));
  return target;
}

/**
 * @param {Element} target
 * @param {Record<string, (event: any) => unknown>} listeners They replace those that it has.
 */
function setListeners(target, listeners) {
  LISTENERS.set(target, listeners);
  for (const type of Object.keys(listeners)) target.addEventListener(type, callListener);
}

/** @param {Event} event */
function callListener(event) {
  if (!event.currentTarget || (event instanceof KeyboardEvent && isNotebookKey(event))) return;
  LISTENERS.get(event.currentTarget)?.[event.type]?.(event);
}

/**
 * Whether a key is a shortcut of the notebook, like Ctrl+S and Shift+Enter. Views do not handle these.
 *
 * @param {KeyboardEvent} event
 */
export function isNotebookKey({ key, target, ctrlKey, metaKey, altKey, shiftKey }) {
  if (key === "Enter") return ctrlKey || metaKey || altKey || shiftKey;
  // In a field, Ctrl+A and Ctrl+Backspace edit the text, and Alt types characters.
  if (target instanceof HTMLInputElement) return (ctrlKey || metaKey) && !altKey && /^s$/i.test(key);
  return ctrlKey || metaKey || altKey;
}

/**
 * Like `replaceChildren`, but the elements on the page stay, and with them focus, selected text, scroll positions,
 * tooltips, typed text and open lists.
 *
 * A new element updates the old one that has its tag and its `data-key`, or else its first class. Those that are alike
 * pair up in order. The new element is then discarded, so a listener must use `event.currentTarget` to reach its
 * element. Give a `data-key` to controls and rows whose order can change.
 *
 * @param {Element} parent
 * @param {Child[]} children One that is already in `parent` stays as it is.
 */
export function redraw(parent, ...children) {
  const focused = hasFocus(parent) ? document.activeElement : null;
  const given = children.filter((child) => child !== null && child !== undefined);
  mergeChildren(
    parent,
    given.map((child) => (typeof child === "string" ? new Text(child) : child)),
  );
  if (!focused || hasFocus(parent)) return;
  // An element loses the focus when it is moved.
  const successor = findAgain(focused, parent);
  if (successor instanceof HTMLElement || successor instanceof SVGElement) successor.focus({ preventScroll: true });
}

/**
 * Marks an element that code refers to later. `redraw` inserts and removes it, but does not merge it with another.
 *
 * @template {Element} Marked
 * @param {Marked} target
 */
export function permanent(target) {
  PERMANENT.add(target);
  return target;
}

/**
 * Whether keys go to a part of an element.
 *
 * @param {Element} parent
 */
export function hasFocus(parent) {
  return parent.contains(document.activeElement) && !document.activeElement?.matches(":disabled");
}

/**
 * An element if it is still on the page, or else the one in `parent` that has its `data-key`.
 *
 * @param {Element} target
 * @param {Element} parent
 */
export function findAgain(target, parent) {
  if (target.isConnected) return target;
  const key = target.getAttribute("data-key");
  return key === null ? null : parent.querySelector(`[data-key="${CSS.escape(key)}"]`);
}

/** @param {Node} node */
function identityOf(node) {
  if (!(node instanceof Element)) return node.nodeName;
  // A frame must not load a second page: see `withTheme`.
  const name = node.getAttribute("data-key") ?? node.getAttribute("srcdoc") ?? node.classList[0] ?? "";
  return `${node.nodeName} ${name}`;
}

/**
 * @param {Element} parent
 * @param {Node[]} children
 */
function mergeChildren(parent, children) {
  const given = new Set(children);
  const before = [...parent.childNodes];
  /** @type {Map<string, Node[]>} The old children by identity, the first one last. */
  const available = new Map();
  for (const child of before.toReversed()) {
    if (given.has(child) || PERMANENT.has(child)) continue;
    const identity = identityOf(child);
    const alike = available.get(identity) ?? [];
    alike.push(child);
    available.set(identity, alike);
  }
  const after = children.map((child) => {
    const old = child.parentNode === parent || PERMANENT.has(child) ? null : available.get(identityOf(child))?.pop();
    if (old) mergeNode(old, child);
    return old ?? child;
  });
  const staying = new Set(after);
  for (const child of before) if (!staying.has(child)) child.remove();
  let next = parent.firstChild;
  for (const child of after) {
    if (child === next) next = next.nextSibling;
    else parent.insertBefore(child, next);
  }
}

/**
 * @param {Node} old
 * @param {Node} fresh
 */
function mergeNode(old, fresh) {
  if (!(old instanceof Element && fresh instanceof Element)) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    // The user has opened it.
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const name of fresh.getAttributeNames()) {
    const value = fresh.getAttribute(name) ?? "";
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const listeners = LISTENERS.get(fresh);
  if (listeners) setListeners(old, listeners);
  else LISTENERS.delete(old);
  const chosen = fresh instanceof HTMLSelectElement ? fresh.value : "";
  if (old.firstChild || fresh.firstChild) mergeChildren(old, [...fresh.childNodes]);
  if (old instanceof HTMLSelectElement && old.value !== chosen) old.value = chosen;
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
  redraw(target, ...alerts.map(({ text, details }) => element("span", { class: "mpreg-alert", title: details }, text)));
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
