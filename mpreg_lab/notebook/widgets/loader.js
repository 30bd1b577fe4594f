// @ts-check
// All the script that a view carries. Its code is in a widget that all views of its class share: see __init__.py.

/** @param {any} model */
async function load(model) {
  try {
    const code = await model.widget_manager.get_model(model.get("_code").replace("IPY_MODEL_", ""));
    code.mpregLoaded ??= install(model.get("_anywidget_id"), code.get("script"), code.get("style"));
    return await code.mpregLoaded;
  } catch {
    // This page cannot reach other widgets. The kernel then replaces this script by the code.
    model.send({ kind: "code" });
    return null;
  }
}

/**
 * @param {string} id
 * @param {string} script
 * @param {string} style
 */
async function install(id, script, style) {
  const sheet = document.getElementById(id) ?? document.head.appendChild(document.createElement("style"));
  sheet.id = id;
  if (sheet.textContent !== style) sheet.textContent = style;
  const url = URL.createObjectURL(new Blob([script], { type: "text/javascript" }));
  try {
    return (await import(url)).default;
  } finally {
    URL.revokeObjectURL(url);
  }
}

export default {
  /** @param {any} context */
  initialize(context) {
    // It does not wait, because anywidget drops the messages of a widget that takes over 2 s here.
    const started = load(context.model).then((code) => code?.initialize(context));
    return async () => (await started)?.();
  },
  render: async (/** @type {any} */ context) => (await load(context.model))?.render(context),
};
