// @ts-check
// The panel beside the tabs: everything about one step, or the steps of one box.

import {
  createButton,
  createFacts,
  createTable,
  element,
  hasFocus,
  redraw,
  setText,
  statusMark,
  withCode,
  withoutMarks,
} from "./dom.js";
import { createError, createPreview, createRendered, createResultSection, createSection } from "./results.js";
import { boxStatus, countStatuses, firstOpenStatus, SUCCEEDED } from "./steps.js";
import { countsText, failureText, formatClock, formatDuration, formatKnownDuration, previewTitle } from "./text.js";

/** @import { Child } from "./dom.js" */
/** @import { Argument, AttemptDetail, FailureDetail, Piece, Preview, Progress, StepDetail, StepStatus } from "./run_messages.d.ts" */
/** @import { Answer, Question, RunView } from "./run_view.js" */

const MAX_LINKS = 200;
const MAX_GROUP_ROWS = 500;

/**
 * A part of the panel. It is drawn again only when `facts` have changed, because results can be large.
 *
 * @typedef {{ name: string, facts: unknown, create: () => Element }} Section
 */

export class StepPanel {
  /** @param {RunView} run */
  constructor(run) {
    this.run = run;
    /** @type {Map<string, { key: string, element: Element }>} */
    this.sections = new Map();
    /** @type {number[] | null} */
    this.steps = null;
    /** @type {StepStatus | null} */
    this.status = null;
    /** @type {Map<string, Answer>} */
    this.answers = new Map();
    this.answerCount = 0;
    this.askedAbout = "";
    this.askedForArguments = "";
    /** @type {Set<number>} */
    this.askedForResults = new Set();
    this.title = element("b", { class: "mpreg-panel-title" });
    this.mark = element("span");
    const names = { "aria-label": "Close", title: "Close (Esc)" };
    this.closeButton = createButton("mpreg-quiet", "✕", () => run.close(), names);
    this.body = element("div", { class: "mpreg-panel-body" });
    const head = element("div", { class: "mpreg-panel-head" }, this.mark, this.title, this.closeButton);
    this.element = element("aside", { class: "mpreg-panel", "aria-label": "Step", hidden: true }, head, this.body);
  }

  update() {
    const { openedSteps: steps, openedBox, scene, state } = this.run;
    this.element.hidden = !steps;
    // Lines of code need more space than the graph.
    const opened = steps?.length === 1 ? this.run.detail.steps[steps[0]] : undefined;
    this.element.classList.toggle("mpreg-wide-panel", Boolean(opened?.failure || opened?.changes));
    if (!steps) return;
    const { plans } = this.run.index;
    if (!steps.every((step) => step in plans)) {
      setText(this.title, "");
      this.showSections([{ name: "pending", facts: null, create: () => this.run.createPending() }], false);
      return;
    }
    const isGroup = steps.length > 1;
    const isBox = openedBox !== null && scene.nodes[openedBox].steps.length === steps.length;
    const status = isBox ? boxStatus(scene, state, openedBox) : firstOpenStatus(state.steps.status, steps);
    if (this.status !== status) this.mark.replaceChildren(statusMark(scene.marks, status));
    this.status = status;
    const title = isGroup ? (this.run.openedFold ?? "") : plans[steps[0]].name;
    setText(this.title, title);
    this.title.title = title;
    const isSame = this.steps === steps;
    this.steps = steps;
    this.showSections(isGroup ? this.groupSections(steps) : this.stepSections(steps[0]), isSame);
    if (!isSame) this.body.scrollTop = 0;
  }

  /**
   * @param {Section[]} sections
   * @param {boolean} isSame Whether they are about the steps that are shown.
   */
  showSections(sections, isSame) {
    const hadFocus = hasFocus(this.body);
    if (!isSame) {
      this.sections.clear();
      this.body.replaceChildren();
    }
    const keys = sections.map(({ facts }) => JSON.stringify([facts]));
    const elements = sections.map(({ name, create }, i) => {
      const shown = this.sections.get(name);
      if (shown?.key === keys[i]) return shown.element;
      const created = create();
      created.setAttribute("data-key", name);
      return created;
    });
    redraw(this.body, ...elements);
    this.sections = new Map(sections.map(({ name }, i) => [name, { key: keys[i], element: this.body.children[i] }]));
    // The focused button may be gone, and without focus Esc would not close the panel.
    if (hadFocus && !hasFocus(this.body)) this.closeButton.focus({ preventScroll: true });
  }

  tick() {
    const { openedSteps: steps, state } = this.run;
    if (steps?.length !== 1 || state.steps.status[steps[0]] !== "running") return;
    const clock = this.body.querySelector(".mpreg-ran");
    if (clock) setText(clock, formatClock(this.run.elapsed_s(steps[0])));
  }

  // --- a step ---

  /**
   * @param {number} step
   * @returns {Section[]}
   */
  stepSections(step) {
    const { actions, detail: run, index, isDisconnected, state } = this.run;
    const detail = run.steps[step] ?? {};
    const { failure, attempts, result, printed } = detail;
    const row = [step, ...Object.values(state.steps).map((column) => column[step])];
    const times = this.times(step);
    /** @param {Question} question */
    const asked = (question) => [this.answerTo(question, step)?.version, isDisconnected];

    // Below a line on its place, what the step has received and produced comes first.
    /** @type {Section[]} */
    const sections = [];
    if (detail.why_there) {
      const text = `${state.steps.node[step]}: ${detail.why_there}`;
      sections.push({ name: "place", facts: text, create: () => element("p", { class: "mpreg-place" }, text) });
    }
    const written = detail.arguments ?? index.plans[step].arguments;
    if (written.length) {
      this.askForArguments(step);
      sections.push({
        name: "arguments",
        facts: [step, written, asked("arguments"), asked("large_arguments")],
        create: () => this.createArguments(step, written),
      });
    }
    if (failure) {
      // Previews of the arguments would push the error out of sight.
      sections.unshift({
        name: "trace",
        facts: [failure, asked("trace"), this.equalErrors(step)],
        create: () => this.createFailure(step, failure),
      });
    }
    if (actions.includes("stack") && state.steps.status[step] === "running") {
      sections.push({ name: "stack", facts: asked("stack"), create: () => this.createStack(step) });
    }
    if (SUCCEEDED.has(state.steps.status[step]) && !detail.lacks_result) {
      const mayBeReleased = detail.may_be_released && !result && actions.includes("compute");
      if (mayBeReleased) this.askWhetherReleased(step);
      const isKept = !mayBeReleased || this.answerTo("released", step)?.is_released === false;
      if (isKept && !result && actions.includes("fetch")) this.askForSmallResult(step);
      sections.push({
        name: "result",
        facts: [result, asked("result"), asked("released"), asked("compute"), actions],
        create: () => this.createResult(step, result ?? null),
      });
    }
    const { cache, changes = "" } = detail;
    if (cache) sections.push({ name: "cache", facts: [cache, changes], create: () => createCache(cache, changes) });
    if (printed) {
      sections.push({
        name: "printed",
        facts: [printed, asked("printed")],
        create: () => this.createPrinted(step, printed, detail.printed_chars ?? 0),
      });
    }
    if (actions.includes("rerun") && state.status !== "running") {
      const facts = [asked("rerun"), asked("debug")];
      sections.push({ name: "rerun", facts, create: () => this.createActions(step) });
      const command = this.answerTo("debug", step)?.command;
      if (command) sections.push({ name: "debug", facts: command, create: () => createDebug(command) });
    }
    sections.push({
      name: "facts",
      facts: [
        row,
        index.plans[step].needs,
        index.dependents[step],
        detail.because,
        detail.waits_for,
        detail.instead,
        detail.fault,
        detail.usage,
        state.progress[step],
      ],
      create: () => this.createFacts(step, detail),
    });
    if (attempts) {
      sections.push({ name: "attempts", facts: attempts, create: () => this.createAttempts(attempts) });
    }
    if (times.length) {
      sections.push({ name: "times", facts: row, create: () => createSection("Times", "", createTimes(times)) });
    }
    return sections;
  }

  /**
   * @param {number} index
   * @param {StepDetail} detail
   */
  createFacts(index, { because, fault, usage, waits_for: waitsFor, instead }) {
    const { index: relations, state } = this.run;
    const step = relations.plans[index];
    const { status, node, attempts, ran_s } = state.steps;
    const clock = element("span", { class: "mpreg-ran" }, formatKnownDuration(ran_s[index]));
    /** @param {number[]} steps */
    const links = (steps) => {
      const shown = steps.slice(0, MAX_LINKS).map((other) => this.run.createStepLink(other));
      return shown.length ? element("span", { class: "mpreg-links" }, ...shown) : null;
    };
    return createFacts([
      ["Status", because ? `${status[index]}: ${because} failed` : status[index]],
      ["Waits for", waitsFor],
      ["Its result", instead],
      [this.run.scene.noun === "step" ? "Function" : "Loop", step.function],
      ["Needs", links(step.needs)],
      ["Order", step.waits_because],
      ["Needed by", links(relations.dependents[index])],
      ["Resources", step.resources.join(", ")],
      ["Node", node[index]],
      ["Attempts", attempts[index] > 1 ? String(attempts[index]) : null],
      ["After", fault],
      ["Progress", progressText(state.progress[index])],
      ["Ran", status[index] === "running" || ran_s[index] !== null ? clock : null],
      ...(usage ?? []),
    ]);
  }

  /**
   * What happened to a step, when, and how long it took.
   *
   * @param {number} step
   */
  times(step) {
    const { ready_s, sent_s, started_s, ended_s, queued_s, travel_s, ran_s } = this.run.state.steps;
    /** @type {[string, number | null, string, number | null][]} */
    const rows = [
      ["Queued", ready_s[step], "", null],
      ["Sent", sent_s[step], "queued for", queued_s[step]],
      ["Started", started_s[step], "in transit", travel_s[step]],
      ["Finished", ended_s[step], "ran", ran_s[step]],
    ];
    return rows.flatMap(([name, at_s, verb, duration_s]) =>
      at_s === null
        ? []
        : [
            {
              name,
              at_s,
              text: duration_s === null ? "" : `${verb} ${formatDuration(duration_s)}`,
            },
          ],
    );
  }

  /** @param {AttemptDetail[]} attempts */
  createAttempts(attempts) {
    const rows = attempts.map(({ status, node, sent_s, started_s, ended_s, outcome }) => {
      const times = [sent_s, started_s, ended_s].map(formatKnownDuration);
      return element(
        "tr",
        {},
        element("td", {}, statusMark(this.run.scene.marks, status)),
        element("td", { title: node }, node ?? "no node"),
        ...times.map((time) => element("td", { class: "mpreg-number" }, time)),
        element("td", { class: "mpreg-outcome", title: outcome }, outcome),
      );
    });
    const columns = ["", "Node", "Sent", "Started", "Ended", "Outcome"];
    const table = createTable("", columns, [false, false, true, true, true, false], rows);
    return createSection("Attempts", "", element("div", { class: "mpreg-wide" }, table));
  }

  /**
   * @param {number} index
   * @param {Argument[]} given
   */
  createArguments(index, given) {
    const large = this.answerTo("large_arguments", index);
    const previews = large?.arguments ?? this.answerTo("arguments", index)?.arguments ?? {};
    /** @param {Piece} piece */
    const createPiece = ({ text, step }) =>
      typeof step === "number" ? this.run.createStepLink(step, text) : element("span", {}, text);
    const rows = given.flatMap(({ name, pieces }, position) => [
      element("dt", { title: name }, name),
      element("dd", {}, ...pieces.map(createPiece)),
      previews[position]
        ? element("dd", { class: "mpreg-argument-value" }, ...createPreview(previews[position]))
        : null,
    ]);
    const hasLarge = Object.values(previews).includes(null);
    const button = hasLarge ? this.createAskButton("large_arguments", index, "Show large arguments") : null;
    const copied = given.map(({ name, pieces }) => `${name}: ${pieces.map((piece) => piece.text).join("")}`).join("\n");
    const list = element("dl", { class: "mpreg-facts mpreg-arguments" }, ...rows);
    return createSection("Arguments", copied, list, button, createNote(large));
  }

  /**
   * @param {number} step
   * @param {FailureDetail} failure
   */
  createFailure(step, failure) {
    const answer = this.answerTo("trace", step);
    const trace = answer?.trace ?? failure.trace;
    const text = trace.map((part) => part.text).join("");
    const button = text.startsWith("…") ? this.createAskButton("trace", step, "Show all of the traceback") : null;
    const shown = createError({ ...failure, trace }, this.equalErrors(step));
    return createSection("Error", text || failureText(failure), ...shown, button, createNote(answer));
  }

  /**
   * Lines about the other steps that have failed in the same way, if this step is the first of them.
   *
   * @param {number} step
   */
  equalErrors(step) {
    return this.run.detail.failures.find(({ steps }) => steps[0] === step)?.others ?? [];
  }

  /**
   * @param {number} step
   * @param {Preview | null} preview null: the result is still on its node.
   * @param {string} title
   */
  createResult(step, preview, title = "Result") {
    const { actions, state } = this.run;
    const isReleased = this.answerTo("released", step)?.is_released ?? false;
    const answer = this.answerTo(isReleased ? "compute" : "result", step);
    const fetched = answer?.result;
    const shown = fetched?.preview ?? preview;
    /** @type {Child[]} */
    let content;
    if (fetched && (fetched.html || fetched.image)) {
      const caption = element("div", { class: "mpreg-muted" }, previewTitle(fetched.preview));
      content = [caption, createRendered(fetched, this.run.root)];
    } else if (shown) {
      content = createPreview(shown);
    } else if (isReleased) {
      const text = "It was released after the next stage, to save memory.";
      const title = "Run this item up to this stage again. The results of the cell stay as they are";
      const button = this.createAskButton("compute", step, "Compute it again", title);
      content = [element("div", { class: "mpreg-muted" }, text), button];
    } else {
      const node = state.steps.node[step] ?? "its node";
      // After the end of the run, the page is not told when the cluster stops.
      const isRunning = state.status === "running";
      const onNode = isRunning ? `It stays on ${node} until it is asked for.` : `It was not fetched from ${node}.`;
      const text = node === "notebook" ? "It is in the notebook." : onNode;
      content = [element("div", { class: "mpreg-muted" }, text)];
    }
    if (fetched?.note) content.push(element("div", { class: "mpreg-muted" }, fetched.note));
    if (fetched && isReleased) content.push(element("div", { class: "mpreg-muted" }, "It was computed again."));
    const hasMore = !fetched && !isReleased && (!shown || shown.cut || shown.rich);
    if (hasMore && actions.includes("fetch")) content.push(this.createAskButton("result", step, "Show"));
    // The kernel does not keep what it has computed again, so it has no rows to copy.
    if (isReleased) return createSection(title, "", ...content, createNote(answer));
    const key = this.run.index.plans[step]?.key ?? "";
    return createResultSection(this.run, key, title, shown, ...content, createNote(answer));
  }

  /**
   * @param {number} step
   * @param {string} start
   * @param {number} length Of the whole text; 0 if `start` is all of it.
   */
  createPrinted(step, start, length) {
    const answer = this.answerTo("printed", step);
    const text = answer?.printed ?? start;
    const label = `Show all ${length.toLocaleString("en")} characters`;
    const button = length && !answer?.printed ? this.createAskButton("printed", step, label) : null;
    const shown = element("pre", { class: "mpreg-text" }, text.trimEnd());
    return createSection("Printed", text, shown, button, createNote(answer));
  }

  /** @param {number} step */
  createStack(step) {
    const answer = this.answerTo("stack", step);
    const text = answer?.stack ?? "";
    const button = this.createAskButton("stack", step, text ? "Read again" : "Show stack");
    const shown = text ? element("pre", { class: "mpreg-text" }, text) : null;
    return createSection("Stack", text, shown, button, createNote(answer));
  }

  /** @param {number} step */
  createActions(step) {
    const { actions, index } = this.run;
    const { name } = index.plans[step];
    const title = `Run ${name} and all steps that depend on it again, as they were written; other results are reused`;
    const rerun = this.createAskButton("rerun", step, "Re-run from here", title);
    const debug = actions.includes("debug")
      ? this.createAskButton("debug", step, "Debug", `How to debug ${name}`)
      : null;
    const notes = [createNote(this.answerTo("rerun", step)), createNote(this.answerTo("debug", step))];
    return element("section", { class: "mpreg-result" }, rerun, debug, ...notes);
  }

  /** The button that runs all steps again that have not succeeded. The element is empty if that is not possible. */
  createRerunFailed() {
    const { actions, state } = this.run;
    if (!actions.includes("rerun_failed") || state.status === "running") return element("div");
    const title = "Run the failed steps and those that depend on them again; other results are reused";
    const button = this.createAskButton("rerun_failed", 0, "Re-run failed", title);
    const hint = element("div", { class: "mpreg-rerun-hint" }, "Runs the cell as it was, with your latest functions");
    const note = createNote(this.answerTo("rerun_failed", 0)) ?? hint;
    return element("div", { class: "mpreg-rerun-failed" }, button, note);
  }

  // --- several steps ---

  /**
   * @param {number[]} steps
   * @returns {Section[]}
   */
  groupSections(steps) {
    const { graph, openedFold, scene, state } = this.run;
    const members = graph.countsOf(steps);
    const text = countsText(
      members ? new Map(Object.entries(members)) : countStatuses(state.steps.status, steps),
      scene.noun,
    );
    const fold = scene.folds.find(({ name }) => name === openedFold);
    const statuses = steps.slice(0, MAX_GROUP_ROWS).map((step) => state.steps.status[step]);
    const createSummary = () => {
      const toggle = () => fold && this.run.fold([fold.name], !fold.closed);
      const button = fold
        ? createButton("mpreg-button mpreg-small-button", fold.closed ? "Unfold" : "Fold", toggle)
        : null;
      return element("div", { class: "mpreg-muted mpreg-summary" }, text, button);
    };
    const createMembers = () => {
      const rows = statuses.map((status, i) => {
        const mark = statusMark(scene.marks, status);
        return element("div", { class: "mpreg-member" }, mark, this.run.createStepLink(steps[i]));
      });
      return element("div", {}, ...rows);
    };
    return [
      { name: "summary", facts: [text, fold?.closed], create: createSummary },
      { name: "members", facts: statuses, create: createMembers },
    ];
  }

  // --- questions to the kernel: the answers are kept here, and not in the saved notebook ---

  /**
   * @param {Question} question
   * @param {number} step
   */
  answerTo(question, step) {
    return this.answers.get(`${question} ${step}`);
  }

  /**
   * Asks again when a later stage ends, because only then is a large result released.
   *
   * @param {number} step
   */
  askWhetherReleased(step) {
    const { dependents } = this.run.index;
    const { status, steps } = this.run.state;
    const facts = JSON.stringify([step, status, dependents[step]?.map((other) => steps.status[other])]);
    if (this.askedAbout === facts || this.run.isDisconnected) return;
    this.askedAbout = facts;
    // Not now, because an answer updates the panel.
    queueMicrotask(() => this.run.ask("released", step, (answer) => this.keepAnswer("released", step, answer)));
  }

  /**
   * Asks once for the result of a step. The answer is empty if it is large.
   *
   * @param {number} step
   */
  askForSmallResult(step) {
    if (this.askedForResults.has(step) || this.answerTo("result", step) || this.run.isDisconnected) return;
    this.askedForResults.add(step);
    /** @param {Answer} answer */
    const keep = (answer) => {
      if (answer.result) this.keepAnswer("result", step, answer);
    };
    queueMicrotask(() => this.run.request({ kind: "ask", what: "small_result", step }, keep));
  }

  /**
   * Asks for the values of the arguments, and again when a step that provides one has ended.
   *
   * @param {number} step
   */
  askForArguments(step) {
    const { index, isDisconnected, state } = this.run;
    const provided = index.plans[step].needs.filter((need) => SUCCEEDED.has(state.steps.status[need]));
    const facts = JSON.stringify([step, state.steps.status[step], provided.length]);
    if (this.askedForArguments === facts || isDisconnected) return;
    this.askedForArguments = facts;
    /** @param {Answer} answer */
    const keep = (answer) => {
      if (Object.keys(answer.arguments ?? {}).length) this.keepAnswer("arguments", step, answer);
    };
    queueMicrotask(() => this.run.request({ kind: "ask", what: "arguments", step }, keep));
  }

  forgetAnswers() {
    this.askedForArguments = "";
    this.askedForResults.clear();
    this.askedAbout = "";
    this.answers.clear();
  }

  /**
   * @param {Question} question
   * @param {number} step
   * @param {string} text
   * @param {string | null} title
   */
  createAskButton(question, step, text, title = null) {
    const { isDisconnected, disconnectedText } = this.run;
    const isWaiting = this.answerTo(question, step)?.isWaiting ?? false;
    const label = isWaiting && !isDisconnected ? "Asking the kernel…" : text;
    return createButton("mpreg-button mpreg-small-button", label, () => this.ask(question, step), {
      title: isDisconnected ? disconnectedText : title,
      disabled: isWaiting || isDisconnected,
      "data-key": `${question} ${step}`,
    });
  }

  /**
   * @param {Question} question
   * @param {number} step
   */
  ask(question, step) {
    /** @param {Answer} answer */
    const show = (answer) => {
      this.keepAnswer(question, step, answer);
      if (!answer.isWaiting) this.reveal(question);
    };
    show({ isWaiting: true });
    this.run.ask(question, step, show);
  }

  /**
   * @param {Question} question
   * @param {number} step
   * @param {Answer} answer
   */
  keepAnswer(question, step, answer) {
    const version = (this.answerTo(question, step)?.version ?? 0) + 1;
    this.answers.set(`${question} ${step}`, { ...answer, version });
    this.answerCount += 1;
    this.update();
    this.run.tab.update();
    this.run.lastResult.update();
  }

  /**
   * Scrolls a section into sight, at least its beginning.
   *
   * @param {string} name
   */
  reveal(name) {
    const section = this.sections.get(name)?.element;
    if (!section?.isConnected) return;
    const body = this.body.getBoundingClientRect();
    const box = section.getBoundingClientRect();
    this.body.scrollTop += Math.min(box.top - body.top, Math.max(0, box.bottom - body.bottom));
  }
}

/**
 * Why a step ran, with the lines that have changed, or where its cached result comes from.
 *
 * @param {[string, string][]} facts
 * @param {string} changes
 */
function createCache(facts, changes) {
  const kinds = { "+": "mpreg-added", "-": "mpreg-removed", "@": "mpreg-muted" };
  const lines = changes
    .replace(/^@ .*/gm, (heading) => `@ ${withoutMarks(heading.slice(2))}`)
    .split("\n")
    .map((text) => element("div", { class: kinds[/** @type {keyof typeof kinds} */ (text[0])] }, text || " "));
  return element(
    "section",
    { class: "mpreg-result mpreg-cache" },
    createFacts(facts.map(([title, text]) => [title, withCode(text)])),
    changes ? element("pre", { class: "mpreg-text mpreg-trace" }, ...lines) : null,
  );
}

/** @param {string} command */
function createDebug(command) {
  const text = "The debugger needs a cell of the notebook. Run this line in one:";
  const hint = element("div", { class: "mpreg-muted" }, text);
  return createSection("Debug", command, hint, element("pre", { class: "mpreg-text" }, command));
}

/** @param {{ name: string, at_s: number, text: string }[]} times */
function createTimes(times) {
  const rows = times.map(({ name, at_s, text }) =>
    element(
      "tr",
      {},
      element("td", {}, name),
      element("td", { class: "mpreg-number" }, formatDuration(at_s)),
      element("td", { class: "mpreg-muted" }, text),
    ),
  );
  return createTable("", ["", "since the run began", ""], [false, true, false], rows);
}

/** @param {Progress | undefined} progress */
function progressText(progress) {
  if (!progress) return null;
  const share = progress.share === null ? "" : `${Math.round(100 * progress.share)} %`;
  return [share, progress.text].filter(Boolean).join(", ") || null;
}

/** @param {Answer | undefined} answer */
function createNote(answer) {
  const text = answer?.error ?? answer?.hint;
  if (!text) return null;
  return element("div", { class: answer?.error ? "mpreg-error" : "mpreg-muted", role: "status" }, text);
}
