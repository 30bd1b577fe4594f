// @ts-check
// The live view of a run: a header, tabs, and a panel for the opened step. Python computes what is shown (`scene`, see
// view/drawing/graph.py, `state` and `detail`, see view/reports/state.py), and this draws it. What the user does is sent to Python in
// custom messages.

import { followCellOrder } from "./cell_order.js";
import { percent, TimelineTab } from "./chart_tabs.js";
import { createButton, element, findAgain, redraw, setText, showAlerts, statusMark, withCode } from "./dom.js";
import { GraphTab, pageWidth } from "./graph_tab.js";
import { LatencyTab } from "./latency_tab.js";
import { createWhenReady, onChange, sendMessage } from "./notebook_page.js";
import { LastResult } from "./results.js";
import { ResultsTab } from "./results_tab.js";
import { hideSavedCopies, keepSavedOutput } from "./saved_output.js";
import { tolerateSlowPage } from "./slow_page.js";
import { StepPanel } from "./step_panel.js";
import { indexScene, mergeSteps, PROGRESS, runStatus } from "./steps.js";
import { EventsTab, StepsTab } from "./table_tabs.js";
import { capitalized, formatClock, formatTimeLeft } from "./text.js";
import { followTheme } from "./theme.js";
import { ViewInput } from "./view_input.js";

/** @import { Model } from "./notebook_page.js" */
/** @import { StepStates } from "./steps.js" */
/** @import { Alert, Picture, Preview, Rendered, ResultsPage, RunDetail, RunState, TracePart } from "./run_messages.d.ts" */

/** @typedef {{ json?: string }} Encoded */

/**
 * @typedef {object} Traits The traits of RunView in run_view.py.
 * @property {Encoded} scene A Picture.
 * @property {Encoded} base A StepColumns.
 * @property {Encoded} state A RunState.
 * @property {Encoded} detail A RunDetail.
 * @property {string[]} actions
 * @property {Alert[]} [alerts]
 * @property {number | null} [opened_cell] Only of NotebookView.
 * @property {keyof typeof TABS} [first_tab]
 * @property {boolean} folds_when_done
 * @property {{ count?: number, text?: string, outdated?: boolean }} reruns
 */

/** @typedef {"rerun" | "rerun_failed" | "rerun_outdated"} Rerun */
/** @typedef {"arguments" | "large_arguments"} ForArguments */
/** @typedef {"alive" | ForArguments | "compute" | "debug" | "printed" | "released" | Rerun | "result" | "stack" | "trace"} Question */

/**
 * What is known of the answer to a question. While the kernel is silent, `hint` says why that may be.
 *
 * @typedef {object} Answer
 * @property {boolean} [isWaiting]
 * @property {string} [hint]
 * @property {string} [error]
 * @property {ResultsPage} [page]
 * @property {Rendered} [result]
 * @property {Record<string, Preview | null>} [arguments] By position. null: it is large.
 * @property {boolean} [is_released]
 * @property {string} [printed]
 * @property {string} [stack]
 * @property {TracePart[]} [trace]
 * @property {string} [command] The line that debugs the step.
 * @property {number} [version]
 */

/** @typedef {{ element: HTMLElement, update: () => void, tick?: () => void, wanted?: object }} Tab */

const TABS = {
  Graph: GraphTab,
  Results: ResultsTab,
  Timeline: TimelineTab,
  Latency: LatencyTab,
  Steps: StepsTab,
  Events: EventsTab,
};
const TAB_NAMES = /** @type {(keyof typeof TABS)[]} */ (Object.keys(TABS));

const CLOCK_INTERVAL_MS = 200;
const RESIZE_DELAY_MS = 200;
const ANSWER_TIMEOUT_MS = 4000;
const NO_ANSWER =
  "The kernel has not answered yet. It may be busy; if it was restarted, this run is lost: run the cell again.";
const DISCONNECTED = "The kernel that ran this is gone, so only what is on this page can be shown. Run the cell again.";

/**
 * When each state arrived, so that clocks go on from there in every view of it. `initialize` and `render` get different
 * models from the host, but the same state objects.
 *
 * @type {WeakMap<Encoded, number>}
 */
const ARRIVED_MS = new WeakMap();
/** @type {WeakMap<Encoded, any>} */
const DECODED = new WeakMap();
/**
 * The last view of a widget, by its trait `actions`, which stays the same object.
 * After a re-run the cell is written again, and the new view goes on with the same tab and step.
 *
 * @type {WeakMap<object, RunView>}
 */
const LAST_VIEWS = new WeakMap();

/**
 * The value of a trait. It is the same object until the trait changes.
 *
 * @param {Encoded} trait
 */
function decoded(trait) {
  if (!DECODED.has(trait)) DECODED.set(trait, JSON.parse(trait.json ?? "null"));
  return DECODED.get(trait);
}

/**
 * The state with the rows of all steps.
 *
 * @param {Model<Traits>} model
 * @returns {RunState & { steps: StepStates }}
 */
function wholeState(model) {
  const state = decoded(model.get("state"));
  return { ...state, steps: mergeSteps(decoded(model.get("base")), state.steps) };
}

export class RunView {
  /**
   * @param {Model<Traits>} model
   * @param {HTMLElement} parent
   */
  constructor(model, parent) {
    this.model = model;
    /** @type {Picture} */
    this.scene = decoded(model.get("scene"));
    this.state = wholeState(model);
    this.arrived_ms = performance.now();
    /** @type {RunDetail} */
    this.detail = decoded(model.get("detail"));
    this.name = Math.random().toString(36).slice(2);
    /** What Python knows that this view shows. */
    this.looksAt = JSON.stringify({ parts: [], steps: [], listed: [] });
    this.actions = model.get("actions");
    this.index = this.createIndex();
    /** @type {number[] | null} The steps in the panel. */
    this.openedSteps = null;
    /** @type {number | null} */
    this.openedBox = null;
    /** @type {string | null} The name of the fold that was opened. */
    this.openedFold = null;
    /** @type {Element | null} */
    this.focusBefore = null;
    /** @type {number | null} The first step of the fold that the user has just opened or closed. */
    this.foldedStep = null;
    this.runCount = 0;
    this.width = 0;
    this.frame = 0;
    this.timer = 0;
    this.resizeTimer = 0;
    this.isDisconnected = false;
    this.disconnectedText = DISCONNECTED;
    /** @type {Map<number, { onAnswer: (answer: Answer) => void, timeout: number }>} */
    this.questions = new Map();
    this.questionCount = 0;
    /** @type {boolean | null} Whether the user has folded the view to its first line. null: the setting decides. */
    this.wantsFolded = null;

    this.foldButton = createButton("mpreg-quiet mpreg-fold-view", "", () => this.toggleFolded());
    this.statusMark = element("span", { class: "mpreg-head-mark" });
    this.headline = element("span", { class: "mpreg-headline", role: "status" });
    this.clock = element("span", { class: "mpreg-elapsed" });
    this.incidents = element("span", { class: "mpreg-incidents", hidden: true });
    this.alerts = element("span", { class: "mpreg-alerts", role: "status", hidden: true });
    this.timeLeft = element("span", { class: "mpreg-time-left" });
    this.rerunNote = element("span", { class: "mpreg-time-left", hidden: true });
    this.outdatedButton = createButton("mpreg-button mpreg-small-button", "Re-run outdated", () =>
      this.rerun("rerun_outdated", this.outdatedButton),
    );
    this.continueButton = createButton(
      "mpreg-button mpreg-small-button",
      "Continue",
      () => this.rerun("rerun_failed", this.continueButton),
      { title: "Run the steps that have no result; the others are reused" },
    );
    this.cancelButton = createButton("mpreg-button mpreg-cancel", "Cancel", () => this.cancel());
    this.kernelNote = element("div", { class: "mpreg-kernel-note", role: "status", hidden: true });
    this.reasons = element("div", { class: "mpreg-reasons", hidden: true });
    this.reasonsText = "";
    this.partial = element("div", { class: "mpreg-partial", hidden: true });
    this.progress = PROGRESS.map((status) => element("i", { class: `mpreg-${status}` }));
    this.tabButtons = TAB_NAMES.map((name) =>
      createButton("mpreg-tab", name.replace("Step", capitalized(this.scene.noun)), () => this.selectTab(name), {
        role: "tab",
      }),
    );
    const tabs = element(
      "div",
      {
        class: "mpreg-tabs",
        role: "tablist",
        "aria-label": "Views of the run",
        onkeydown: (event) => this.handleTabKey(event),
      },
      ...this.tabButtons,
    );
    this.tabPanel = element("div", { class: "mpreg-tab-panel", role: "tabpanel" });
    this.panel = new StepPanel(this);
    this.graph = new GraphTab(this);
    this.bar = element("div", { class: "mpreg-tab-bar" }, tabs, this.graph.toolbar);
    /** @type {Tab} The tab that is shown. */
    this.tab = this.graph;
    /** @type {Map<string, Tab>} The tabs that were shown; each keeps its scroll position. */
    this.tabs = new Map([["Graph", this.graph]]);
    this.lastResult = new LastResult(this);
    this.main = element("div", { class: "mpreg-main" }, this.tabPanel, this.panel.element);
    this.root = element(
      "div",
      {
        class: "mpreg-run tex2jax_ignore mathjax_ignore",
        onkeydown: (event) => this.handleKey(event),
      },
      element(
        "div",
        { class: "mpreg-header", onclick: (event) => this.handleHeaderClick(event) },
        this.statusMark,
        this.headline,
        this.clock,
        this.timeLeft,
        this.incidents,
        this.alerts,
        this.rerunNote,
        this.outdatedButton,
        this.continueButton,
        this.cancelButton,
        this.foldButton,
      ),
      this.reasons,
      element("div", { class: "mpreg-progress", "aria-hidden": "true" }, ...this.progress),
      this.partial,
      this.kernelNote,
      this.bar,
      this.main,
      this.lastResult.element,
    );
    parent.append(this.root);
    this.input = new ViewInput(this.root);

    this.scheduleUpdate = () => {
      this.frame ||= requestAnimationFrame(() => this.input.afterPress(() => this.update()));
    };
    /** @param {{ kind?: string, id?: number } & Answer} content */
    this.handleMessage = (content) => {
      const { kind, id } = content;
      if (kind === "answer" && id) this.input.afterPress(() => this.handleAnswer(id, content));
    };
    this.checkKernel = () => {
      this.ask("alive", 0, ({ hint }) => {
        if (hint) this.showKernelNote(hint);
      });
    };
    this.stopListening = onChange(
      model,
      ["scene", "base", "state", "detail", "actions", "reruns", "alerts", "opened_cell"],
      this.scheduleUpdate,
    );
    model.on("msg:custom", this.handleMessage);
    model.on("comm_live_update", this.checkKernel);
    this.stopFollowingTheme = followTheme(this.root);
    this.savedOutputs = hideSavedCopies(this.root, model);
    this.resizeObserver = new ResizeObserver(([entry]) => this.resize(entry.contentRect.width));
    this.resizeObserver.observe(this.main);
    this.selectTab("Graph");
    const previous = model.get("reruns").count ? LAST_VIEWS.get(this.actions) : undefined;
    LAST_VIEWS.set(this.actions, this);
    const previousTab = previous && TAB_NAMES.find((name) => previous.tabs.get(name) === previous.tab);
    const firstTab = previousTab ?? model.get("first_tab") ?? "Graph";
    if (firstTab !== "Graph") this.selectTab(firstTab);
    this.resize(this.main.clientWidth);
    this.update();
    if (previous?.openedSteps && previous.scene === this.scene) {
      const focused = document.activeElement;
      this.open(previous.openedSteps, previous.openedBox, previous.openedFold);
      // The user may be typing in another cell by now.
      if (focused instanceof HTMLElement && focused !== document.body) focused.focus({ preventScroll: true });
    }
  }

  dispose() {
    this.stopListening();
    this.input.dispose();
    this.model.off("msg:custom", this.handleMessage);
    this.model.off("comm_live_update", this.checkKernel);
    for (const { timeout } of this.questions.values()) clearTimeout(timeout);
    cancelAnimationFrame(this.frame);
    clearInterval(this.timer);
    clearTimeout(this.resizeTimer);
    this.resizeObserver.disconnect();
    this.stopFollowingTheme();
    this.savedOutputs.show();
    this.root.remove();
  }

  /** Whether the page has only the steps that it shows. Python then filters and sorts them. */
  get isLarge() {
    return !this.scene.steps.length;
  }

  /** Whether its steps are the cells of a notebook. Python then shows the one that is opened, in a view of its own. */
  get isNotebook() {
    return this.actions.includes("open");
  }

  createIndex() {
    return indexScene(this.scene, this.isLarge ? this.detail.plans : this.scene.steps);
  }

  findOpenedBox() {
    const box = this.openedSteps ? this.index.boxOf[this.openedSteps[0]] : -1;
    this.openedBox = box in this.scene.nodes ? box : null;
  }

  /**
   * The colour of a function, and that of text on it.
   *
   * @param {string} name
   */
  coloursOf(name) {
    const [, colour, ink] = this.scene.colours.find(([other]) => other === name) ?? [];
    return { colour, ink };
  }

  // --- updates ---

  update() {
    this.frame = 0;
    const state = this.model.get("state");
    const scene = decoded(this.model.get("scene"));
    this.state = wholeState(this.model);
    this.detail = decoded(this.model.get("detail"));
    this.actions = this.model.get("actions");
    this.arrived_ms = ARRIVED_MS.get(state) ?? performance.now();
    ARRIVED_MS.set(state, this.arrived_ms);
    if (this.scene !== scene) this.replaceGraph(scene);
    if (this.isLarge && this.index.plans !== this.detail.plans) {
      this.index = this.createIndex();
      this.findOpenedBox();
    }
    this.updateRerun();
    if (this.isNotebook) this.updateOpenedCell();
    this.updateHeader();
    this.updateFolded();
    this.tab.update();
    this.panel.update();
    this.lastResult.update();
    this.updateTimer();
  }

  updateOpenedCell() {
    this.root.classList.add("mpreg-cells");
    this.openedBox = this.index.boxOf[this.model.get("opened_cell") ?? -1] ?? null;
    const name = this.openedBox === null ? "" : this.scene.nodes[this.openedBox].name;
    this.rerunNote.hidden = false;
    setText(this.rerunNote, name ? `below: ${name}` : "click one to see its steps");
  }

  /** A rerun replaces the run in this view, so answers about the previous run no longer apply. */
  updateRerun() {
    const { count = 0, text = "", outdated = false } = this.model.get("reruns");
    this.outdatedButton.hidden = !outdated || this.state.status === "running";
    this.continueButton.hidden = this.state.status !== "cancelled" || !this.actions.includes("rerun_failed");
    if (this.runCount === count) return;
    this.runCount = count;
    this.panel.forgetAnswers();
    this.rerunNote.hidden = !text;
    setText(this.rerunNote, text);
    this.outdatedButton.disabled = this.continueButton.disabled = false;
    this.resetCancelButton();
  }

  /**
   * @param {Rerun} kind
   * @param {HTMLButtonElement} button
   */
  rerun(kind, button) {
    button.disabled = true;
    this.ask(kind, 0, ({ error }) => {
      if (!error) return;
      button.disabled = false;
      this.rerunNote.hidden = false;
      setText(this.rerunNote, error);
    });
  }

  updateHeader() {
    const { status, headline, took, partial, progress } = this.state;
    const total = Object.values(this.state.bar).reduce((sum, count) => sum + count, 0);
    const counts = { ...this.state.bar };
    // The completed part of a running step counts as done.
    const share = Object.values(progress).reduce((sum, step) => sum + (step.share ?? 0), 0);
    counts.done = (counts.done ?? 0) + share;
    counts.running = Math.max(0, (counts.running ?? 0) - share);
    const isRunning = status === "running";
    const alerts = this.model.get("alerts") ?? [];
    showAlerts(this.alerts, alerts);
    // The triangle is a warning sign.
    const hasOutdatedCell = this.isNotebook && this.state.outdated.length > 0;
    const warns = partial || (status === "done" && (alerts.length > 0 || hasOutdatedCell));
    redraw(this.statusMark, statusMark(this.scene.marks, warns ? "outdated" : runStatus(this.state)));
    setText(this.partial, partial);
    this.partial.hidden = !partial;
    setText(this.headline, headline);
    setText(this.incidents, this.state.incidents);
    this.incidents.hidden = !this.state.incidents;
    if (this.reasonsText !== this.detail.reasons) redraw(this.reasons, withCode(this.detail.reasons));
    this.reasonsText = this.detail.reasons;
    this.reasons.hidden = !this.reasonsText;
    const canCancel = this.actions.includes("cancel");
    this.cancelButton.classList.toggle("mpreg-invisible", !isRunning || !canCancel);
    if (!canCancel) this.resetCancelButton(); // A parallel cell can catch the cancellation, and begin another loop.
    this.root.classList.toggle("mpreg-repaired", this.runCount > 0 && status === "done");
    PROGRESS.forEach((part, i) => {
      this.progress[i].style.width = percent(counts[part] ?? 0, total);
    });
    if (!isRunning) {
      setText(this.clock, took);
      setText(this.timeLeft, "");
    } else if (!this.isDisconnected) this.showKernelNote("");
  }

  get isFolded() {
    const isComplete = this.state.status === "done" && !this.state.partial;
    // Nothing disappears while the user is looking at it. Below a progress line, the view has no header to click.
    const isInUse =
      this.openedSteps !== null || this.tab !== this.graph || this.root.closest(".mpreg-details") !== null;
    return this.wantsFolded ?? (this.model.get("folds_when_done") && isComplete && !isInUse);
  }

  toggleFolded() {
    this.wantsFolded = !this.root.classList.contains("mpreg-first-line");
    this.updateFolded();
  }

  /** @param {MouseEvent} event */
  handleHeaderClick({ target }) {
    const isOnButton = target instanceof Element && target.closest("button");
    if (!isOnButton && document.getSelection()?.type !== "Range") this.toggleFolded();
  }

  updateFolded() {
    const { isFolded } = this;
    const name = isFolded ? "Show the whole view" : "Show only this line";
    this.root.classList.toggle("mpreg-first-line", isFolded);
    this.foldButton.title = name;
    this.foldButton.setAttribute("aria-label", name);
    this.foldButton.setAttribute("aria-expanded", String(!isFolded));
  }

  /** Clocks tick only during a run: a finished run costs nothing. */
  updateTimer() {
    const isRunning = this.state.status === "running" && !this.isDisconnected;
    if (!isRunning) {
      clearInterval(this.timer);
      this.timer = 0;
      return;
    }
    this.timer ||= setInterval(() => this.tick(), CLOCK_INTERVAL_MS);
    this.tick();
  }

  tick() {
    if (document.hidden || this.input.isPressed || !this.root.offsetParent) return;
    const { at_least, left_s, now_s, pace } = this.state;
    const now = this.now_s();
    setText(this.clock, formatClock(now + this.state.start_s));
    // Counts down until the next estimate.
    setText(this.timeLeft, pace || formatTimeLeft(left_s === null ? null : left_s - (now - now_s), at_least));
    this.tab.tick?.();
    this.panel.tick();
  }

  /** Seconds since the run began. */
  now_s() {
    return this.state.now_s + (performance.now() - this.arrived_ms) / 1000;
  }

  /**
   * Seconds since a step was started.
   *
   * @param {number} step
   */
  elapsed_s(step) {
    return this.now_s() - (this.state.steps.started_s[step] ?? 0);
  }

  // --- tabs and size ---

  /** @param {keyof typeof TABS} name */
  selectTab(name) {
    const selected = TAB_NAMES.indexOf(name);
    this.tabButtons.forEach((button, i) => {
      button.setAttribute("aria-selected", String(i === selected));
      button.setAttribute("tabindex", i === selected ? "0" : "-1");
    });
    this.tab.element.hidden = true;
    // Each tab of a large run has thousands of elements.
    if (this.isLarge) this.tab.element.remove();
    this.tab = this.tabs.get(name) ?? new TABS[name](this);
    this.tabs.set(name, this.tab);
    this.tab.element.hidden = false;
    this.graph.toolbar.hidden = this.tab !== this.graph;
    if (this.tab.element.parentElement !== this.tabPanel) this.tabPanel.append(this.tab.element);
    this.tabPanel.setAttribute("aria-label", name);
    this.tab.update();
    this.tab.tick?.();
    this.lastResult.update();
    this.look();
  }

  /** @param {KeyboardEvent} event */
  handleTabKey(event) {
    const current = this.tabButtons.findIndex((button) => button.getAttribute("aria-selected") === "true");
    const last = TAB_NAMES.length - 1;
    let next = 0;
    if (event.key === "ArrowRight") next = current === last ? 0 : current + 1;
    else if (event.key === "ArrowLeft") next = current === 0 ? last : current - 1;
    else if (event.key === "End") next = last;
    else if (event.key !== "Home") return;
    event.preventDefault();
    this.selectTab(TAB_NAMES[next]);
    this.tabButtons[next].focus();
  }

  /** @param {number} width */
  resize(width) {
    if (!width || width === this.width) return;
    this.width = width;
    if (this.graph.scale === null) this.graph.fitWidth();
    clearTimeout(this.resizeTimer);
    this.resizeTimer = setTimeout(() => {
      // Python lays out the graph for this width. Without a kernel, the graph is only scaled.
      try {
        sendMessage(this.model, { kind: "width", px: pageWidth(width) });
      } catch {}
    }, RESIZE_DELAY_MS);
  }

  // --- folding: Python computes the new graph ---

  /**
   * @param {string[]} names
   * @param {boolean} closed
   */
  fold(names, closed) {
    const fold = this.scene.folds.find(({ name }) => names.includes(name));
    if (!fold) return;
    this.foldedStep = fold.steps[0];
    const before = this.scene;
    this.send({ kind: "fold", names, closed });
    this.expectResponse(() => this.scene !== before);
  }

  /** @param {number} box */
  toggleFold(box) {
    const { steps } = this.scene.nodes[box];
    const fold = this.scene.folds.find((fold) => fold.closed === steps.length > 1 && fold.steps.includes(steps[0]));
    if (fold) this.fold([fold.name], !fold.closed);
  }

  /**
   * Shows the graph after boxes were added, folded or unfolded.
   *
   * @param {Picture} scene
   */
  replaceGraph(scene) {
    const previous = this.graph;
    const hadFocus = previous.element.contains(document.activeElement);
    this.scene = scene;
    this.index = this.createIndex();
    this.findOpenedBox();
    this.graph = new GraphTab(this, previous);
    this.tabs.set("Graph", this.graph);
    if (this.tab === previous) this.tab = this.graph;
    this.graph.toolbar.hidden = this.graph.element.hidden = previous.element.hidden;
    // Before it is on the page: boxes without a status would be black for a moment.
    this.graph.update();
    redraw(this.bar, this.bar.firstChild, this.graph.toolbar);
    previous.element.before(this.graph.element);
    if (this.foldedStep === null) {
      this.graph.scrollAs(previous);
      this.graph.focusAs(previous);
    }
    previous.element.remove();
    this.graph.tick();
    if (this.foldedStep === null) return;
    this.graph.fitWidth();
    const box = this.index.boxOf[this.foldedStep];
    this.foldedStep = null;
    if (this.graph.element.hidden) return;
    if (hadFocus || document.activeElement === document.body) this.graph.focus(box);
    else this.graph.reveal(box);
  }

  // --- the panel of a step ---

  /** @param {number} box */
  openBox(box) {
    const { steps, name } = this.scene.nodes[box];
    this.open(steps, box, steps.length > 1 ? name : null);
  }

  /** @param {number} step */
  openStep(step) {
    this.open([step], this.index.boxOf[step] ?? null, null);
  }

  /**
   * @param {number[]} steps
   * @param {number | null} box
   * @param {string | null} fold
   */
  open(steps, box, fold) {
    if (this.isNotebook) {
      this.request({ kind: "open", step: steps[0] }, ({ hint }) => hint && this.showKernelNote(hint));
      return;
    }
    if (!this.openedSteps) this.focusBefore = document.activeElement;
    this.openedSteps = steps;
    this.openedBox = box;
    this.openedFold = fold;
    this.panel.update();
    this.panel.tick();
    this.graph.resize();
    this.graph.showOpened();
    this.look();
    this.panel.closeButton.focus({ preventScroll: true });
    if (this.tab === this.graph && box !== null) this.graph.reveal(box);
    // JupyterLab does not report the end of a kernel, but sending fails then. The answer is ignored.
    this.send({ kind: "ask", id: 0, what: "alive", step: 0 });
  }

  close() {
    this.openedSteps = null;
    this.openedBox = null;
    this.panel.update();
    this.graph.resize();
    this.graph.showOpened();
    this.focusBefore &&= findAgain(this.focusBefore, this.tab.element);
    if (this.focusBefore instanceof HTMLElement || this.focusBefore instanceof SVGElement) {
      this.focusBefore.focus({ preventScroll: true });
    }
  }

  /** @param {KeyboardEvent} event */
  handleKey(event) {
    if (event.key !== "Escape" || !this.openedSteps) return;
    event.stopPropagation();
    this.close();
  }

  /**
   * A button that opens a step.
   *
   * @param {number} step
   * @param {string} text
   */
  createStepLink(step, text = this.index.plans[step]?.name ?? "") {
    return createButton("mpreg-link", text, () => this.openStep(step), { "data-key": `step ${step}` });
  }

  // --- messages to the kernel ---

  /** Tells Python what is shown. For large runs, it computes no other details. */
  look() {
    const tab = TAB_NAMES.filter((name) => this.tabs.get(name) === this.tab && name !== "Graph");
    const parts = this.graph.wantsCriticalPath ? [...tab, "Critical path"] : tab;
    const steps = this.openedSteps?.length === 1 ? this.openedSteps : [];
    const listed = this.isLarge ? (this.openedSteps ?? []) : [];
    const wanted = { parts, steps, listed, ...this.tab.wanted };
    const looksAt = JSON.stringify(wanted);
    if (this.looksAt === looksAt) return;
    this.looksAt = looksAt;
    try {
      sendMessage(this.model, { kind: "look", view: this.name, ...wanted });
    } catch {
      if (!this.detail.timeline || this.isLarge) this.showKernelNote(DISCONNECTED);
    }
  }

  /** What a tab shows until Python has sent its data. */
  createPending() {
    return element("p", { class: "mpreg-muted" }, "Waiting for the kernel, which computes this on request…");
  }

  cancel() {
    if (!this.send({ kind: "cancel" })) return;
    this.expectResponse(() => this.state.status !== "running" || !this.actions.includes("cancel"));
    this.cancelButton.disabled = true;
    this.cancelButton.textContent = "Cancelling…";
  }

  resetCancelButton() {
    this.cancelButton.disabled = this.isDisconnected;
    this.cancelButton.title = this.isDisconnected ? DISCONNECTED : "";
    this.cancelButton.textContent = "Cancel";
  }

  /**
   * Sends a message; returns whether there is a kernel that can receive it.
   *
   * @param {object} content
   */
  send(content) {
    try {
      sendMessage(this.model, content);
      return true;
    } catch {
      this.showKernelNote(DISCONNECTED);
      return false;
    }
  }

  /**
   * Sends a question about a step. `onAnswer` receives the answer. If the kernel is slow, it first receives a hint.
   *
   * @param {Question} question
   * @param {number} step
   * @param {(answer: Answer) => void} onAnswer
   */
  ask(question, step, onAnswer) {
    this.request({ kind: "ask", what: question, step }, onAnswer);
  }

  /**
   * @param {object} content
   * @param {(answer: Answer) => void} onAnswer
   */
  request(content, onAnswer) {
    this.questionCount += 1;
    const id = this.questionCount;
    const timeout = setTimeout(() => onAnswer({ isWaiting: true, hint: NO_ANSWER }), ANSWER_TIMEOUT_MS);
    this.questions.set(id, { onAnswer, timeout });
    if (!this.send({ ...content, id })) this.handleAnswer(id, { error: DISCONNECTED });
  }

  /**
   * @param {number} id
   * @param {Answer} answer
   */
  handleAnswer(id, answer) {
    const question = this.questions.get(id);
    if (!question) return;
    this.questions.delete(id);
    clearTimeout(question.timeout);
    question.onAnswer(answer);
    this.showKernelNote(answer.error === DISCONNECTED ? DISCONNECTED : "");
  }

  /**
   * Shows a note if the kernel takes long to do what it was sent.
   *
   * @param {() => boolean} isDone
   */
  expectResponse(isDone) {
    setTimeout(() => {
      if (!isDone()) this.showKernelNote(NO_ANSWER);
    }, ANSWER_TIMEOUT_MS);
  }

  /** @param {string} text */
  showKernelNote(text) {
    this.kernelNote.hidden = !text;
    setText(this.kernelNote, text);
    const isDisconnected = text === DISCONNECTED;
    if (this.isDisconnected === isDisconnected) return;
    this.isDisconnected = isDisconnected;
    this.resetCancelButton();
    this.graph.update();
    this.tab.update();
    this.panel.update();
    this.updateTimer();
  }
}

/** @param {{ model: Model<Traits> }} context */
function initialize({ model }) {
  tolerateSlowPage(model);
  const noteArrival = () => ARRIVED_MS.set(model.get("state"), performance.now());
  noteArrival();
  model.on("change:state", noteArrival);
  const stop = keepSavedOutput(model);
  const stopFollowing = followCellOrder(model);
  // After a reload, the state can be old. A notebook with saved widgets may have no kernel.
  if (decoded(model.get("state") ?? {})?.status === "running") {
    try {
      sendMessage(model, { kind: "time" });
    } catch {}
  }
  return () => {
    stop();
    stopFollowing();
    model.off("change:state", noteArrival);
  };
}

/** @param {{ model: Model<Traits>, el: HTMLElement }} context */
function render({ model, el }) {
  return createWhenReady(model, ["scene", "state", "detail"], () => new RunView(model, el));
}

export default { initialize, render };
