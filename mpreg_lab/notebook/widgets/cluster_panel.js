// @ts-check
// The panel beside the picture of a cluster: one node, one link, or the form for a new node.

import { hasFault, linkState, orderedLink } from "./cluster_selection.js";
import { createButton, createFacts, element, hasFocus, redraw, setText, svgElement } from "./dom.js";
import { formatDuration } from "./text.js";

/** @import { Child } from "./dom.js" */
/** @import { Action, ActionRequest, StepRow } from "./cluster_messages.d.ts" */
/** @import { Selection } from "./cluster_selection.js" */
/** @import { ClusterView } from "./cluster_view.js" */

const NO_STATUS = "M3 8H13";
const ENTRY = "This is the entry node. If it is killed, the runs of this notebook fail, even with retries.";

export class ClusterPanel {
  /** @param {ClusterView} view */
  constructor(view) {
    this.view = view;
    this.shown = "";
    this.title = element("b", { class: "mpreg-panel-title" });
    this.markPath = svgElement("path");
    this.mark = svgElement("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, this.markPath);
    this.closeButton = createButton("mpreg-quiet", "✕", () => view.close(), { "aria-label": "Close" });
    this.body = element("div", { class: "mpreg-panel-body" });
    const head = element("div", { class: "mpreg-panel-head" }, this.mark, this.title, this.closeButton);
    this.element = element("aside", { class: "mpreg-panel", hidden: true }, head, this.body);
  }

  update() {
    const { opened } = this.view;
    this.element.hidden = !opened;
    const key = JSON.stringify(opened);
    const isSame = this.shown === key;
    this.shown = key;
    if (!opened) return;
    this.updateHead(opened);
    const hadFocus = hasFocus(this.body);
    if (!isSame) {
      this.body.replaceChildren();
      this.body.scrollTop = 0;
    }
    redraw(this.body, ...this.createContent(opened));
    // The focused button may be gone, and without focus Esc would not close the panel.
    if (hadFocus && !hasFocus(this.body)) this.firstControl.focus({ preventScroll: true });
  }

  /** @param {Selection} opened */
  updateHead(opened) {
    const { scene } = this.view;
    let title = "A new node";
    if (opened.node !== undefined) title = scene.nodes[opened.node].name;
    else if (opened.link) title = opened.link.map((node) => scene.nodes[node].name).join(" and ");
    setText(this.title, title);
    this.title.title = title;
    this.element.setAttribute("aria-label", title);
    const look = opened.node === undefined ? null : scene.nodes[opened.node].look;
    this.mark.setAttribute("class", `mpreg-mark mpreg-${look ?? "none"}`);
    this.markPath.setAttribute("d", look ? scene.marks[look] : NO_STATUS);
  }

  /** The element that gets the focus when the panel opens. It is never an action, which Enter would execute. */
  get firstControl() {
    /** @type {HTMLElement | null} */
    const control = this.body.querySelector("input");
    return control ?? this.closeButton;
  }

  /**
   * @param {Selection} opened
   * @returns {Child[]}
   */
  createContent({ node, link }) {
    if (node !== undefined) return this.createNode(node);
    return link ? this.createLink(link) : [this.createForm()];
  }

  /**
   * @param {number} index
   * @returns {Child[]}
   */
  createNode(index) {
    const { scene, load } = this.view;
    const { key, look, doubters, doubts, slots, resources, functions, note, actions, is_entry } = scene.nodes[index];
    const { steps, running, unnamed } = load.nodes[index];
    const others = scene.nodes.flatMap((_, other) => (other === index ? [] : [this.createLinkRow(index, other)]));
    return [
      this.createActions(actions, { node: key }),
      is_entry ? element("p", { class: "mpreg-entry-note" }, ENTRY) : null,
      running.length ? this.createSteps(running, unnamed) : null,
      note ? createNote(note) : null,
      createFacts(
        Object.entries({ State: look, "Suspected by": doubters, Peers: doubts, Steps: steps, Slots: String(slots) }),
      ),
      createList("resource", resources),
      createList("function", functions),
      others.length ? element("div", { class: "mpreg-head" }, element("b", {}, "Links")) : null,
      ...others,
    ];
  }

  /**
   * @param {StepRow[]} steps
   * @param {number} unnamed The number of further steps.
   */
  createSteps(steps, unnamed) {
    const rows = steps.map(({ name, function: called, run, key, owner, ran_s }) => {
      const open = () => this.view.send({ verb: "open_run", node: key });
      const title = key ? createButton("mpreg-link", name, open, { title: "Show its run" }) : element("b", {}, name);
      const age = element("span", { class: "mpreg-step-age" }, ran_s < 60 ? `${ran_s} s` : formatDuration(ran_s));
      const about = [called === name ? "" : called, run && `run: ${run}`, `from ${owner}`].filter(Boolean).join(" · ");
      const attributes = { class: "mpreg-step-row", "data-key": `${key} ${name}` };
      return element("div", attributes, title, age, element("span", { class: "mpreg-muted" }, about));
    });
    const more = unnamed ? createNote(`and ${unnamed.toLocaleString("en")} more`) : null;
    const head = element("div", { class: "mpreg-head" }, element("b", {}, "Running"));
    return element("section", { class: "mpreg-node-steps" }, head, ...rows, more);
  }

  /**
   * @param {number} from
   * @param {number} to
   */
  createLinkRow(from, to) {
    const { scene } = this.view;
    const link = orderedLink(from, to);
    const state = linkState(scene.links, link);
    const verb = hasFault(state) ? "heal" : "cut";
    const actions = this.linkActions(link).filter((action) => action.verb === verb);
    return element(
      "div",
      { class: `mpreg-link-row mpreg-link-${state.state}`, "data-key": scene.nodes[to].key },
      createButton("mpreg-link", scene.nodes[to].name, () => this.view.open({ link })),
      element("span", { class: "mpreg-muted" }, state.words),
      this.createActions(actions, { node: scene.nodes[from].key, other: scene.nodes[to].key }),
    );
  }

  /**
   * @param {[number, number]} link
   * @returns {Child[]}
   */
  createLink(link) {
    const { scene } = this.view;
    const [a, b] = link;
    const current = linkState(scene.links, link);
    const actions = this.linkActions(link);
    const heal = actions.filter((action) => action.verb === "heal" && hasFault(current));
    const others = actions.filter((action) => action.verb !== "heal");
    const suspicions = scene.doubts.filter((doubt) => orderedLink(doubt.a, doubt.b).join() === link.join());
    return [
      this.createActions([...heal, ...others], { node: scene.nodes[a].key, other: scene.nodes[b].key }),
      createFacts([["State", current.words]]),
      ...suspicions.map((doubt) => element("p", {}, doubt.words)),
      actions.length ? null : createNote("This link is read-only here."),
    ];
  }

  /**
   * @param {[number, number]} link
   * @returns {Action[]}
   */
  linkActions([a, b]) {
    const { nodes, link_actions } = this.view.scene;
    return nodes[a].can_fault && nodes[b].can_fault ? link_actions : [];
  }

  /**
   * Buttons that change a node or a link.
   *
   * @param {Action[]} actions
   * @param {Partial<ActionRequest>} target
   */
  createActions(actions, target) {
    if (!actions.length) return null;
    const buttons = actions.map(({ verb, label, title }) => {
      const key = `${verb} ${target.node} ${target.other ?? ""}`;
      return createButton("mpreg-button", label, () => this.view.send({ ...target, verb }), {
        title,
        "data-key": key,
      });
    });
    return element("div", { class: "mpreg-actions" }, ...buttons);
  }

  createForm() {
    const add = () => {
      const [name, resources] = this.body.querySelectorAll("input");
      const node = name.value.trim();
      const names = resources.value.split(",").map((resource) => resource.trim());
      if (node) this.view.send({ verb: "add", node, resources: names.filter(Boolean) });
    };
    return element(
      "div",
      { class: "mpreg-form" },
      createField("Name", "worker-2", add),
      createField("Resources", "gpu, big-memory", add),
      createButton("mpreg-button", "Add", add),
      createNote("It offers the functions that its resources allow."),
    );
  }
}

/** @param {string} text */
function createNote(text) {
  return element("p", { class: "mpreg-muted" }, text);
}

/**
 * A list that is folded at first.
 *
 * @param {string} noun
 * @param {string[]} items
 */
function createList(noun, items) {
  const title = element("summary", {}, `${items.length} ${noun}${items.length === 1 ? "" : "s"}`);
  const list = element("ul", {}, ...items.map((item) => element("li", {}, item)));
  return element("details", { class: `mpreg-fold mpreg-${noun}s` }, title, list);
}

/**
 * @param {string} label
 * @param {string} placeholder
 * @param {() => void} submit
 */
function createField(label, placeholder, submit) {
  const input = element("input", {
    class: "mpreg-input",
    type: "text",
    placeholder,
    autocomplete: "off",
    spellcheck: "false",
    onkeydown: (event) => event.key === "Enter" && submit(),
  });
  return element("label", { class: "mpreg-field" }, element("span", {}, label), input);
}
