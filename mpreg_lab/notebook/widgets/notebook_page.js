// @ts-check
// How the views exchange data with Python.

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
