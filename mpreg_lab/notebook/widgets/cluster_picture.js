// @ts-check
// The picture of a cluster: its nodes, the links between them, and which node suspects which.

import { arrowHeads, onActivationKey, permanent, redraw, setText, svgElement } from "./dom.js";

/** @import { Doubt, Rect, SceneLink, SceneNode } from "./cluster_messages.d.ts" */
/** @import { ClusterView } from "./cluster_view.js" */

const MARGIN = 14;
const MIN_SCALE = 0.62;
const LINE_HEIGHT = 15;

export class ClusterPicture {
  /**
   * @param {ClusterView} view
   * @param {HTMLElement} pane The element to fill; a picture that was there before is replaced.
   */
  constructor(view, pane) {
    const { scene } = view;
    this.view = view;
    this.pane = pane;
    this.suspicions = svgElement("g");
    this.labels = svgElement("g");
    this.width = scene.width + 2 * MARGIN;
    this.height = scene.height + 2 * MARGIN;
    this.arrows = arrowHeads(
      { suspected: "mpreg-suspicion-head mpreg-suspected", lost: "mpreg-suspicion-head mpreg-lost" },
      9,
    );
    const drawn = scene.links.filter((link) => link.path);
    this.lines = new Map(drawn.map((link) => [`${link.a} ${link.b}`, this.createLine(link)]));
    this.nodes = scene.nodes.map((node, i) => this.createNode(node, i));
    this.svg = svgElement(
      "svg",
      {
        class: "mpreg-graph",
        viewBox: `${-MARGIN} ${-MARGIN} ${this.width} ${this.height}`,
        role: "group",
        "aria-label": "Nodes of the cluster",
      },
      this.arrows.element,
      ...[...this.lines.values()].map((line) => line.group),
      this.suspicions,
      this.labels,
      ...this.nodes.map((node) => node.group),
    );
    redraw(pane, permanent(this.svg));
    this.resize();
  }

  /** @param {SceneLink} link */
  createLine({ a, b, path }) {
    const title = svgElement("title");
    const group = svgElement(
      "g",
      {
        class: "mpreg-cluster-link",
        onclick: () => this.view.open({ link: [a, b] }),
      },
      title,
      // An invisible line that is wide enough to be clicked.
      svgElement("path", { class: "mpreg-link-area", d: path }),
      svgElement("path", { class: "mpreg-link-line", d: path }),
    );
    return { group, title };
  }

  /**
   * @param {SceneNode} node
   * @param {number} index
   */
  createNode({ key, label, offers, box: { x, y, width, height } }, index) {
    const middle = y + height / 2 - 3; // The bar with the load is below.
    const textLeft = x + this.view.scene.text_left;
    const open = () => this.view.open({ node: index });
    const mark = svgElement("path", {
      class: "mpreg-node-mark",
      transform: `translate(${x + 8} ${middle - 8})`,
    });
    const top = middle - (offers ? LINE_HEIGHT : LINE_HEIGHT / 2) + 4;
    /**
     * @param {number} line
     * @param {string} className
     * @param {string} content
     */
    const createText = (line, className, content) =>
      svgElement("text", { class: className, x: textLeft, y: top + line * LINE_HEIGHT }, content);
    const text = createText(offers ? 2 : 1, "mpreg-sublabel", "");
    const bar = { x: x + 8, y: y + height - 6, width: width - 16, height: 3, rx: 1.5 };
    const load = svgElement("rect", { ...bar, class: "mpreg-load", width: 0 });
    const entry = svgElement("text", { class: "mpreg-sublabel mpreg-entry", x: x + width - 7, y: y + 11 });
    const title = svgElement("title");
    const group = svgElement(
      "g",
      { tabindex: "0", role: "button", "data-key": key, onclick: open, onkeydown: onActivationKey(open) },
      title,
      svgElement("rect", { class: "mpreg-box", x, y, width, height, rx: 7 }),
      mark,
      createText(0, "mpreg-label", label),
      offers ? createText(1, "mpreg-sublabel", offers) : null,
      text,
      svgElement("rect", { ...bar, class: "mpreg-slots" }),
      load,
      entry,
    );
    return { group, mark, text, load, title, entry };
  }

  update() {
    const { scene, load } = this.view;
    load.nodes.forEach(({ line, words, share, running }, i) => {
      const node = this.nodes[i];
      const { look, box, is_entry } = scene.nodes[i];
      node.group.setAttribute("class", `mpreg-node mpreg-${look}`);
      node.group.setAttribute("aria-label", is_entry ? `${words}, entry node` : words);
      node.mark.setAttribute("d", scene.marks[look]);
      node.load.setAttribute("width", String(Math.max(0, (box.width - 16) * share)));
      setText(node.text, line);
      setText(node.entry, is_entry ? "entry" : "");
      setText(node.title, [words, ...running.map((step) => step.name)].join("\n"));
    });
    const suspicions = scene.doubts.filter((doubt) => doubt.path);
    redraw(this.suspicions, ...suspicions.map((doubt) => this.createSuspicion(doubt)));
    for (const link of scene.links) {
      const line = this.lines.get(`${link.a} ${link.b}`);
      line?.group.setAttribute("class", `mpreg-cluster-link mpreg-link-${link.state}`);
      const names = `${scene.nodes[link.a].name} and ${scene.nodes[link.b].name}`;
      if (line) setText(line.title, `${names}: ${link.words}`);
    }
    redraw(this.labels, ...scene.links.flatMap((link) => (link.label ? [this.createLabel(link, link.label)] : [])));
    this.showOpened();
  }

  /** @param {Doubt} doubt */
  createSuspicion({ look, path, words }) {
    const end = this.arrows.url(look);
    const title = svgElement("title", {}, words);
    return svgElement("path", { class: `mpreg-suspicion mpreg-${look}`, d: path, "marker-end": end }, title);
  }

  /**
   * @param {SceneLink} link
   * @param {Rect} box
   */
  createLabel({ a, b, state, words }, { x, y, width, height }) {
    return svgElement(
      "g",
      {
        class: `mpreg-link-label mpreg-link-${state}`,
        "data-key": `link ${a} ${b}`,
        onclick: () => this.view.open({ link: [a, b] }),
      },
      svgElement("rect", { x, y, width, height, rx: height / 2 }),
      svgElement("text", { x: x + width / 2, y: y + 12.5 }, words),
    );
  }

  showOpened() {
    const { opened } = this.view;
    this.nodes.forEach(({ group }, i) => {
      group.classList.toggle("mpreg-opened", opened?.node === i);
    });
    for (const [key, { group }] of this.lines) group.classList.toggle("mpreg-opened", opened?.link?.join(" ") === key);
  }

  resize() {
    const scale = this.scaleFor(this.pane.clientWidth || this.view.width);
    this.svg.style.width = `${this.width * scale}px`;
    this.svg.style.height = `${this.height * scale}px`;
  }

  /**
   * The scale that fits the picture into `width`. It is at most 1, and keeps the text readable.
   *
   * @param {number} width
   */
  scaleFor(width) {
    return Math.min(1, Math.max(MIN_SCALE, (width - 2) / this.width));
  }
}
