// @ts-check
// Chooses the light or dark colours for a view. The theme of the page does not tell: VS Code has white behind widgets.

/** @typedef {[red: number, green: number, blue: number, alpha: number]} Colour Each part is from 0 to 1. */

/**
 * Sets the theme of a view to suit its background, now and whenever that changes. Returns a function that stops this.
 *
 * @param {HTMLElement} root
 */
export function followTheme(root) {
  const apply = () => {
    const parent = parentOf(root);
    const around = root.isConnected && parent ? parent : document.body;
    const theme = isDark(backgroundsOf(around), colourOf(getComputedStyle(around).color)) ? "dark" : "light";
    if (root.dataset.theme !== theme) root.dataset.theme = theme;
    for (const frame of root.querySelectorAll("iframe")) {
      if (frame.style.colorScheme !== theme) frame.replaceWith(withTheme(frame, root));
    }
  };
  // Hosts announce a theme with an attribute, a class or a style of one of these.
  const host = new MutationObserver(apply);
  for (const each of [document.documentElement, document.body]) host.observe(each, { attributes: true });
  // Some hosts put the view into the page only after it was drawn. It then gets a size.
  const size = new ResizeObserver(apply);
  size.observe(root);
  const system = matchMedia("(prefers-color-scheme: dark)");
  system.addEventListener("change", apply);
  apply();
  return () => {
    host.disconnect();
    size.disconnect();
    system.removeEventListener("change", apply);
  };
}

/**
 * A copy of a frame with the theme of a view. By itself, its page has that of the system, on an opaque background.
 *
 * A frame must not load a second page. That adds an entry to the browser's history, and Chromium leaves it blank if it
 * becomes visible meanwhile. JupyterLab hides everything for a moment when the theme changes.
 *
 * @param {HTMLIFrameElement} frame
 * @param {HTMLElement} root
 */
export function withTheme(frame, root) {
  const { theme = "light" } = root.dataset;
  const copy = /** @type {HTMLIFrameElement} */ (frame.cloneNode());
  copy.style.colorScheme = theme;
  copy.srcdoc = frame.srcdoc.replace(/color-scheme:[a-z ]+/, `color-scheme:${theme}`);
  return copy;
}

/**
 * Whether some backgrounds are dark together. What shines through them, as behind a frame, contrasts with the text.
 *
 * @param {Iterable<Colour>} backgrounds From the front to the back.
 * @param {Colour} text
 */
export function isDark(backgrounds, text) {
  let brightness = 0;
  let uncovered = 1;
  for (const colour of backgrounds) {
    brightness += uncovered * colour[3] * brightnessOf(colour);
    uncovered *= 1 - colour[3];
    if (!uncovered) break;
  }
  if (brightnessOf(text) < 0.5) brightness += uncovered;
  return brightness < 0.5;
}

/** @param {Colour} colour */
function brightnessOf([red, green, blue]) {
  return 0.299 * red + 0.587 * green + 0.114 * blue;
}

/** @param {Element} start */
function* backgroundsOf(start) {
  for (let each = /** @type {Element | null} */ (start); each; each = parentOf(each)) {
    yield colourOf(getComputedStyle(each).backgroundColor);
  }
}

/**
 * The element around another one, also across a shadow root, as in marimo.
 *
 * @param {Element} child
 */
function parentOf({ parentNode, parentElement }) {
  return parentNode instanceof ShadowRoot ? parentNode.host : parentElement;
}

/** @type {Map<string, Colour>} */
const KNOWN_COLOURS = new Map();

/**
 * The parts of a computed colour.
 *
 * @param {string} text
 * @returns {Colour}
 */
function colourOf(text) {
  const known = KNOWN_COLOURS.get(text);
  if (known) return known;
  const parts = /^rgba?\(/.test(text) ? text.match(/[\d.]+/g)?.map(Number) : painted(text);
  const [red = 0, green = 0, blue = 0, alpha = 1] = parts ?? [];
  /** @type {Colour} */
  const colour = [red / 255, green / 255, blue / 255, alpha];
  KNOWN_COLOURS.set(text, colour);
  return colour;
}

/**
 * Lets the browser convert any other notation, such as `oklch()`.
 *
 * @param {string} text
 */
function painted(text) {
  const pen = document.createElement("canvas").getContext("2d");
  if (!pen) return [0, 0, 0, 0];
  pen.fillStyle = text;
  pen.fillRect(0, 0, 1, 1);
  const [red, green, blue, alpha] = pen.getImageData(0, 0, 1, 1).data;
  return [red, green, blue, alpha / 255];
}
