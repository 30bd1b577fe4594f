// @ts-check
// Shares the mouse and the keyboard between a live view, its updates, and the notebook. Each view has one ViewInput.
//
// `redraw` of dom.js keeps elements, but an update may still move or remove the one under the pointer. The browser then
// reports no click. So a view passes all that comes from the kernel through `afterPress`.

import { isNotebookKey } from "./dom.js";

const VIEW_ATTRIBUTE = "data-mpreg-view";
const SUPPRESS_SHORTCUTS = "data-lm-suppress-shortcuts";
/** A page is not told of a release above a frame or a menu. */
const LONGEST_PRESS_MS = 10_000;
const SCROLL_KEY = /^(Arrow|Page|Home$|End$| $)/;

export class ViewInput {
  /** @param {HTMLElement} root The element of the view. */
  constructor(root) {
    this.root = root;
    this.isPressed = false;
    this.timer = 0;
    /** @type {Set<() => void>} */
    this.held = new Set();
    this.listening = new AbortController();
    root.setAttribute(VIEW_ATTRIBUTE, "");
    root.addEventListener("keydown", (event) => this.keepKey(event), { signal: this.listening.signal });
    // On the window, these listeners come before those of JupyterLab.
    const options = { capture: true, signal: this.listening.signal };
    addEventListener("keydown", (event) => this.routeKey(event), options);
    addEventListener("pointerdown", (event) => this.press(event), options);
    addEventListener("pointerup", () => this.release(), options);
    addEventListener("pointercancel", () => this.release(), options);
    addEventListener("pointermove", (event) => event.buttons || this.release(), options);
  }

  dispose() {
    this.listening.abort();
    clearTimeout(this.timer);
  }

  /**
   * Calls a function now, or after the click if the mouse button is down.
   *
   * @param {() => void} update
   */
  afterPress(update) {
    if (this.isPressed) this.held.add(update);
    else update();
  }

  /**
   * Hides the shortcuts of JupyterLab from the keys of the view. Ctrl+Z in a filter would undo an edit of the cell.
   *
   * @param {KeyboardEvent} event
   */
  routeKey(event) {
    this.root.toggleAttribute(SUPPRESS_SHORTCUTS, !isNotebookKey(event));
  }

  /**
   * Keeps a key that the view has used from other hosts. VS Code acts on each one that reaches the window.
   *
   * @param {KeyboardEvent} event
   */
  keepKey(event) {
    if (!isNotebookKey(event) && (event.defaultPrevented || this.hasDefaultAction(event))) event.stopPropagation();
  }

  /**
   * Whether the browser types, clicks or scrolls in the view.
   *
   * @param {KeyboardEvent} event
   */
  hasDefaultAction({ key, target }) {
    if (!(target instanceof Element)) return false;
    if (target.matches("input, select, textarea")) return !/^(Escape|F\d+|Control|Shift|Alt|Meta)$/.test(key);
    if (target.matches("button, summary, a") && (key === "Enter" || key === " ")) return true;
    if (!SCROLL_KEY.test(key)) return false;
    // A click on a box moves the focus into its panel. The user is still in the view, whether or not that scrolls.
    if (target.closest(".mpreg-panel")) return true;
    for (let each = /** @type {Element | null} */ (target); each && each !== this.root; each = each.parentElement) {
      const overflows = each.scrollHeight > each.clientHeight || each.scrollWidth > each.clientWidth;
      if (overflows && /auto|scroll/.test(getComputedStyle(each).overflow)) return true;
    }
    return false;
  }

  /**
   * A press in any view counts, because a view that grows moves those below it.
   *
   * @param {PointerEvent} event
   */
  press({ button, target }) {
    if (button !== 0 || !(target instanceof Element) || !target.closest(`[${VIEW_ATTRIBUTE}]`)) return;
    // Its list opens at the press, and receives the release.
    if (target.closest("select")) return;
    this.isPressed = true;
    this.resumeIn(LONGEST_PRESS_MS);
  }

  release() {
    // Not at once, because the click follows the release.
    if (this.isPressed) this.resumeIn(0);
  }

  /** @param {number} delay_ms */
  resumeIn(delay_ms) {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => {
      const updates = [...this.held];
      this.held.clear();
      this.isPressed = false;
      for (const update of updates) update();
    }, delay_ms);
  }
}
