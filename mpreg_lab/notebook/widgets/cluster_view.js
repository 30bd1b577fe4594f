// @ts-check
// The live view of a cluster. Python computes what is shown (see view/cluster.py), and this draws it. What the user
// wants to change is sent to Python as an ActionRequest, and the outcome comes back as an ActionProgress.

import { ClusterPanel } from "./cluster_panel.js";
import { ClusterPicture } from "./cluster_picture.js";
import { moveSelection } from "./cluster_selection.js";
import { ClusterUsage } from "./cluster_usage.js";
import { createButton, element, hasFocus, setText } from "./dom.js";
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
 * @property {string} opened_run
 */

/**
 * The part of anywidget's host that shows a widget inside another.
 *
 * @typedef {{ getWidget: (ref: string) => Promise<{ render: (place: { el: HTMLElement, signal: AbortSignal }) => unknown }> }} Host
 */

const DISCONNECTED = "The kernel of this cluster is gone, so nothing can be changed here. Run the cell again.";
const CHECK_EVERY_MS = 1000;

export class ClusterView {
  /**
   * @param {Model<Traits> & { widget_manager?: any }} model
   * @param {HTMLElement} parent
   * @param {Host} host
   */
  constructor(model, parent, host) {
    this.model = model;
    this.host = host;
    this.kernelId = model.widget_manager?.kernel?.id;
    this.hasLostKernel = false;
    /** When the view was last known to be up to date; null: not since this page was loaded. */
    this.knownAt = /** @type {Date | null} */ (null);
    this.shownRun = "";
    this.showingRun = new AbortController();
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
    this.age = element("div", { class: "mpreg-out-of-date", role: "status", hidden: true });
    this.closeRunButton = createButton("mpreg-button", "Close the run", () => this.send({ verb: "close_run" }));
    // It is beside the root, whose styles and keys are not those of a run.
    this.run = element("div", { class: "mpreg-opened-run" });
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
        element("span", { class: "mpreg-cluster-actions" }, this.closeRunButton, this.healButton, this.addButton),
      ),
      this.age,
      this.main,
      this.notice,
    );
    parent.append(this.root, this.run);
    this.input = new ViewInput(this.root);

    this.scheduleUpdate = () => {
      this.frame ||= requestAnimationFrame(() => this.input.afterPress(() => this.update()));
    };
    // After a restart of the kernel the buttons do nothing. Show the saved picture instead, if there is one.
    this.handleRestart = () => {
      this.hasLostKernel = true;
      if (this.savedOutputs.any()) this.dispose();
    };
    this.stopListening = onChange(model, ["scene", "load", "notice", "opened_run"], this.scheduleUpdate);
    model.on("comm_live_update", this.handleRestart);
    this.stopFollowingTheme = followTheme(this.root);
    this.savedOutputs = hideSavedCopies(this.root, model);
    this.resizeObserver = new ResizeObserver(([entry]) => this.resize(entry.contentRect.width));
    this.resizeObserver.observe(this.main);
    this.ageTimer = setInterval(() => this.updateAge(), CHECK_EVERY_MS);
    this.update();
  }

  dispose() {
    this.stopListening();
    clearInterval(this.ageTimer);
    this.showingRun.abort();
    this.run.remove();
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
    this.updateAge();
    this.updateRun();
    this.picture.update();
    this.usage.update(load.usage);
    this.panel.update();
  }

  /** Says if the view is out of date. Only JupyterLab and Notebook 7 give access to the connection of the kernel. */
  updateAge() {
    const kernel = this.model.widget_manager?.kernel;
    const isCutOff = this.kernelId && (kernel?.id !== this.kernelId || kernel.connectionStatus !== "connected");
    let reason = this.load.is_silent ? "No node answers" : "";
    if (isCutOff || this.hasLostKernel) reason = "The kernel is not connected";
    if (!reason) this.knownAt = new Date();
    const since = this.knownAt ? ` since ${this.knownAt.toLocaleTimeString()}` : "";
    setText(this.age, reason && `Out of date${since}. ${reason}.`);
    this.age.hidden = !reason;
    this.root.classList.toggle("mpreg-stale-cluster", Boolean(reason));
  }

  /** Shows the run that was opened with a click on one of its steps. */
  async updateRun() {
    const id = this.model.get("opened_run") ?? "";
    this.closeRunButton.hidden = !id;
    if (id === this.shownRun) return;
    this.shownRun = id;
    this.showingRun.abort();
    this.showingRun = new AbortController();
    const { signal } = this.showingRun;
    const el = element("div");
    this.run.replaceChildren(el);
    if (!id) return;
    const widget = await this.host.getWidget(`anywidget:${id}`);
    if (signal.aborted) return;
    await widget.render({ el, signal });
    if (hasFocus(this.root)) el.scrollIntoView({ block: "nearest" });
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

/** @param {{ model: Model<Traits>, el: HTMLElement, host: Host }} context */
function render({ model, el, host }) {
  return createWhenReady(model, ["scene", "load"], () => new ClusterView(model, el, host));
}

export default { initialize, render };
