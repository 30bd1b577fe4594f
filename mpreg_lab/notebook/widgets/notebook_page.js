// @ts-check
// What the views share with the page around them: the data from Python, the theme, and the outputs of their cell.

/**
 * The part of anywidget's model that the views use.
 *
 * @template {object} Traits
 * @typedef {object} Model
 * @property {<Name extends keyof Traits>(name: Name) => Traits[Name]} get
 * @property {(event: string, listener: (content: any) => void) => void} on
 * @property {(event: string, listener: (content: any) => void) => void} off
 * @property {(content: object) => void} send Raises an exception when the kernel is gone.
 */

/**
 * Sends a message to Python, through a channel if Python runs in this browser.
 *
 * @param {Model<any>} model
 * @param {object} content
 */
export function sendMessage(model, content) {
  const name = model.get("channel");
  if (!name) return model.send(content);
  const channel = new BroadcastChannel(name);
  channel.postMessage(content);
  channel.close();
}

/**
 * Calls the listener whenever Python sets one of the traits, and returns a function that ends this.
 *
 * @template {object} Traits
 * @param {Model<Traits>} model
 * @param {(keyof Traits & string)[]} traits
 * @param {() => void} listener
 */
export function onChange(model, traits, listener) {
  // One event per call: marimo does not split "change:a change:b" as Jupyter does.
  for (const name of traits) model.on(`change:${name}`, listener);
  return () => {
    for (const name of traits) model.off(`change:${name}`, listener);
  };
}

/**
 * Creates a view as soon as Python has set all of its data, and returns a function that removes it.
 *
 * @template {object} Traits
 * @param {Model<Traits>} model
 * @param {(keyof Traits & string)[]} traits
 * @param {() => { dispose: () => void }} create
 */
export function createWhenReady(model, traits, create) {
  /** @type {{ dispose: () => void } | null} */
  let view = null;
  const check = () => {
    if (view || traits.some((name) => Object.keys(model.get(name) ?? {}).length === 0)) return;
    view = create();
  };
  const stop = onChange(model, traits, check);
  check();
  return () => {
    stop();
    view?.dispose();
  };
}

/**
 * Sets the theme of a view to that of the page, now and whenever it changes. Returns a function that stops this.
 *
 * @param {HTMLElement} root
 */
export function followTheme(root) {
  const system = matchMedia("(prefers-color-scheme: dark)");
  const apply = () => {
    root.dataset.theme = isDark(document.body.dataset, system.matches) ? "dark" : "light";
    for (const frame of root.querySelectorAll("iframe")) {
      if (frame.style.colorScheme !== root.dataset.theme) frame.replaceWith(withTheme(frame));
    }
  };
  const host = new MutationObserver(apply);
  host.observe(document.body, { attributes: true, attributeFilter: ["data-jp-theme-light", "data-vscode-theme-kind"] });
  system.addEventListener("change", apply);
  apply();
  return () => {
    host.disconnect();
    system.removeEventListener("change", apply);
  };
}

/**
 * A copy of a frame with the theme of the notebook. By itself, its page has that of the system, on an opaque background.
 *
 * A frame must not load a second page. That adds an entry to the browser's history, and Chromium leaves it blank if it
 * becomes visible meanwhile. JupyterLab hides everything for a moment when the theme changes.
 *
 * @param {HTMLIFrameElement} frame
 */
export function withTheme(frame) {
  const theme = isDark(document.body.dataset, matchMedia("(prefers-color-scheme: dark)").matches) ? "dark" : "light";
  const copy = /** @type {HTMLIFrameElement} */ (frame.cloneNode());
  copy.style.colorScheme = theme;
  copy.srcdoc = frame.srcdoc.replace(/color-scheme:[a-z ]+/, `color-scheme:${theme}`);
  return copy;
}

/**
 * Whether the page is dark: JupyterLab and VS Code set an attribute of the body, elsewhere the system decides.
 *
 * @param {DOMStringMap} body
 * @param {boolean} systemIsDark
 */
export function isDark({ jpThemeLight, vscodeThemeKind }, systemIsDark) {
  if (jpThemeLight) return jpThemeLight === "false";
  return vscodeThemeKind ? vscodeThemeKind.includes("dark") : systemIsDark;
}

/**
 * Hides the pictures for saved notebooks while the live view of the same thing is on the page.
 *
 * They are outputs of the same cell, after the live view: one of the class `NAME-static`, and for a run that was started
 * again from the view another one of the class `NAME-again`. A line of the class `mpreg-saved-note` may come first.
 *
 * @param {HTMLElement} root The element of the live view; its class is `NAME`.
 * @param {string} name
 */
export function hideSavedOutputs(root, name) {
  /** @type {HTMLElement[]} */
  let hidden = [];
  let frame = 0;
  /** @param {Element} own */
  const update = (own) => {
    const found = savedOutputs(own, name);
    for (const output of hidden) if (!found.includes(output)) output.style.removeProperty("display");
    for (const output of found) if (!hidden.includes(output)) output.style.setProperty("display", "none", "important");
    hidden = found;
  };
  /** @type {MutationObserver | null} */
  let observer = null;
  const start = () => {
    // Some hosts put the view into the page only after it was drawn.
    if (!root.isConnected) frame = requestAnimationFrame(start);
    const own = root.closest(".jp-OutputArea-child");
    // Below a progress line or the graph of the notebook, that view hides the outputs, also after its details are closed.
    if (!own?.parentElement || root.matches(".mpreg-details .mpreg-run, .mpreg-notebook > * + * .mpreg-run")) return;
    observer = new MutationObserver(() => update(own));
    observer.observe(own.parentElement, { childList: true, subtree: true });
    update(own);
  };
  start();
  return {
    /** Whether there are any. */
    any: () => hidden.length > 0,
    show: () => {
      cancelAnimationFrame(frame);
      observer?.disconnect();
      for (const output of hidden) output.style.removeProperty("display");
    },
  };
}

/**
 * @param {Element} own
 * @param {string} name
 */
function savedOutputs(own, name) {
  /** @type {HTMLElement[]} */
  const found = [];
  let hasStatic = false;
  for (let next = own.nextElementSibling; next instanceof HTMLElement; next = next.nextElementSibling) {
    // From here on the outputs belong to another live view.
    if (next.querySelector(`.${name}, .mpreg-wait`)) break;
    const isNote = !found.length && next.querySelector(".mpreg-saved-note");
    if (isNote || next.querySelector(hasStatic ? `.${name}-again` : `.${name}-static`)) found.push(next);
    hasStatic ||= found.includes(next) && !isNote;
  }
  return found;
}
