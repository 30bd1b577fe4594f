// @ts-check
// The live view of a cluster. Python computes what is shown (see view/cluster.py), and this draws it. What the user
// wants to change is sent to Python as an ActionRequest, and the outcome comes back as an ActionProgress.

import { ClusterPanel } from "./cluster_panel.js";
import { ClusterPicture } from "./cluster_picture.js";
import { moveSelection } from "./cluster_selection.js";
import { ClusterUsage } from "./cluster_usage.js";
import { createButton, element, setText } from "./dom.js";
import { createWhenReady, onChange, sendMessage } from "./notebook_page.js";
import { hideSavedCopies } from "./saved_output.js";
import { tolerateSlowPage } from "./slow_page.js";
import { followTheme } from "./theme.js";
import { ViewInput } from "./view_input.js";

/** @import * as messages from "./cluster_messages.d.ts" */
/** @import { Selection } from "./cluster_selection.js" */
/** @import { Model } from "./notebook_page.js" */

/**
 * @typedef {object} Traits The traits of ClusterView in cluster_view.py.
 * @property {messages.ClusterScene} scene
 * @property {messages.ClusterLoad} load
 * @property {Partial<messages.ActionProgress>} notice
 */

const DISCONNECTED = "The kernel of this cluster is gone, so nothing can be changed here. Run the cell again.";

export class ClusterView {
  /**
   * @param {Model<Traits>} model
   * @param {HTMLElement} parent
   */
  constructor(model, parent) {
    this.model = model;
    this.scene = model.get("scene");
    this.load = model.get("load");
    /** @type {Selection | null} */
    this.opened = null;
    /** @type {Element | null} */
    this.focusBefore = null;
    this.width = 0;
    this.frame = 0;
    this.isDisconnected = false;
    /** The number of the last notice that the user has dismissed. */
    this.dismissed = 0;
    /** The number of the last notice before the user added a node; null: there is no outcome to wait for. */
    this.noticeBeforeAdding = /** @type {number | null} */ (null);

    this.title = element("span", { class: "mpreg-cluster-title" });
    this.headline = element("span", { class: "mpreg-headline", role: "status" });
    this.work = element("span", { class: "mpreg-elapsed" });
    this.healButton = createButton("mpreg-button", "Heal all links", () => this.send({ verb: "heal_all" }));
    this.addButton = createButton("mpreg-button", "Add a node", () => this.open({ isForm: true }));
    this.noticeText = element("span", { role: "alert" });
    this.notice = element(
      "div",
      { class: "mpreg-notice", hidden: true },
      this.noticeText,
      createButton("mpreg-quiet", "✕", () => this.dismissNotice(), { "aria-label": "Dismiss" }),
    );
    this.pane = element("div", { class: "mpreg-pane mpreg-cluster-pane", tabindex: "-1" });
    this.picture = new ClusterPicture(this, this.pane);
    this.panel = new ClusterPanel(this);
    this.usage = new ClusterUsage();
    this.main = element("div", { class: "mpreg-main" }, this.pane, this.panel.element, this.usage.element);
    this.root = element(
      "div",
      {
        class: "mpreg-cluster tex2jax_ignore mathjax_ignore",
        onkeydown: (event) => this.handleKey(event),
      },
      element(
        "div",
        { class: "mpreg-header" },
        this.title,
        this.headline,
        this.work,
        element("span", { class: "mpreg-cluster-actions" }, this.healButton, this.addButton),
      ),
      this.main,
      this.notice,
    );
    parent.append(this.root);
    this.input = new ViewInput(this.root);

    this.scheduleUpdate = () => {
      this.frame ||= requestAnimationFrame(() => this.input.afterPress(() => this.update()));
    };
    // After a restart of the kernel the buttons do nothing. Show the saved picture instead, if there is one.
    this.handleRestart = () => {
      if (this.savedOutputs.any()) this.dispose();
    };
    this.stopListening = onChange(model, ["scene", "load", "notice"], this.scheduleUpdate);
    model.on("comm_live_update", this.handleRestart);
    this.stopFollowingTheme = followTheme(this.root);
    this.savedOutputs = hideSavedCopies(this.root, model);
    this.resizeObserver = new ResizeObserver(([entry]) => this.resize(entry.contentRect.width));
    this.resizeObserver.observe(this.main);
    this.update();
  }

  dispose() {
    this.stopListening();
    this.input.dispose();
    this.model.off("comm_live_update", this.handleRestart);
    cancelAnimationFrame(this.frame);
    this.resizeObserver.disconnect();
    this.stopFollowingTheme();
    this.savedOutputs.show();
    this.root.remove();
  }

  // --- updates ---

  update() {
    this.frame = 0;
    const scene = this.model.get("scene");
    const load = this.model.get("load");
    // Traits arrive one by one: until both have arrived, `scene` and `load` can describe different nodes.
    if (load.nodes.length !== scene.nodes.length) return;
    const before = this.scene;
    this.scene = scene;
    this.load = load;
    if (scene.nodes.some((node, i) => node.key !== before.nodes[i]?.key) || scene.nodes.length < before.nodes.length) {
      this.opened = moveSelection(this.opened, before.nodes, scene.nodes);
      this.picture = new ClusterPicture(this, this.pane);
    }
    const { running: isRunning, headline, kind, title } = scene;
    setText(this.title, `${kind} ${title}`);
    setText(this.headline, headline);
    setText(this.work, load.work);
    this.root.classList.toggle("mpreg-stopped-cluster", !isRunning);
    this.main.hidden = !isRunning;
    this.addButton.hidden = !isRunning || !scene.can_add;
    this.healButton.hidden = !isRunning || !scene.can_heal;
    if (!isRunning && this.opened) this.close();
    this.updateNotice();
    this.picture.update();
    this.usage.update(load.usage);
    this.panel.update();
  }

  updateNotice() {
    const { number = 0, text = "", busy = false, failed = false } = this.model.get("notice");
    const shown = this.isDisconnected ? DISCONNECTED : text;
    this.notice.hidden = !shown || (!this.isDisconnected && this.dismissed === number);
    this.notice.classList.toggle("mpreg-notice-failed", this.isDisconnected || failed);
    setText(this.noticeText, shown);
    // The form stays open until the node is there: if it could not be added, the user corrects the input.
    if (this.noticeBeforeAdding === null || number <= this.noticeBeforeAdding || busy) return;
    this.noticeBeforeAdding = null;
    if (!failed && this.opened?.isForm) this.close();
  }

  dismissNotice() {
    this.dismissed = this.model.get("notice").number ?? 0;
    this.isDisconnected = false;
    this.updateNotice();
  }

  /** @param {number} width */
  resize(width) {
    if (!width || width === this.width) return;
    this.width = width;
    this.picture.resize();
  }

  // --- the panel ---

  /** @param {Selection} selection */
  open(selection) {
    if (!this.opened) this.focusBefore = document.activeElement;
    this.opened = selection;
    this.updatePanel();
    this.panel.firstControl.focus({ preventScroll: true });
  }

  close() {
    this.opened = null;
    this.updatePanel();
    if (this.focusBefore instanceof HTMLElement || this.focusBefore instanceof SVGElement) {
      this.focusBefore.focus({ preventScroll: true });
    }
  }

  updatePanel() {
    this.panel.update();
    this.picture.resize();
    this.picture.showOpened();
  }

  /** @param {KeyboardEvent} event */
  handleKey(event) {
    if (event.key !== "Escape" || !this.opened) return;
    event.stopPropagation();
    this.close();
  }

  /** @param {Partial<messages.ActionRequest>} order */
  send(order) {
    if (order.verb === "add") this.noticeBeforeAdding = this.model.get("notice").number ?? 0;
    try {
      sendMessage(this.model, { kind: "do", ...order });
    } catch {
      this.isDisconnected = true;
      this.updateNotice();
    }
  }
}

/** @param {{ model: Model<Traits> }} context */
function initialize({ model }) {
  tolerateSlowPage(model);
}

/** @param {{ model: Model<Traits>, el: HTMLElement }} context */
function render({ model, el }) {
  return createWhenReady(model, ["scene", "load"], () => new ClusterView(model, el));
}

export default { initialize, render };
