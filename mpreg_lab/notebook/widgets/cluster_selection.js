// @ts-check
// What is opened in the view of a cluster: a node, a link, or the form for a new node. Nodes are indices.

/** @import { SceneLink, SceneNode } from "./cluster_messages.d.ts" */

/** @typedef {{ node?: number, link?: [number, number], isForm?: boolean }} Selection */

/**
 * The same selection after nodes were added or removed; null if what was selected is gone.
 *
 * @param {Selection | null} selection
 * @param {SceneNode[]} before
 * @param {SceneNode[]} after
 * @returns {Selection | null}
 */
export function moveSelection(selection, before, after) {
  /** @param {number} index */
  const move = (index) => after.findIndex((node) => node.key === before[index].key);
  if (selection?.node !== undefined) {
    const node = move(selection.node);
    return node === -1 ? null : { node };
  }
  if (selection?.link) {
    const [a, b] = selection.link.map(move);
    return a === -1 || b === -1 ? null : { link: orderedLink(a, b) };
  }
  return selection;
}

/**
 * The link between two nodes, with the lower index first.
 *
 * @param {number} a
 * @param {number} b
 * @returns {[number, number]}
 */
export function orderedLink(a, b) {
  return a < b ? [a, b] : [b, a];
}

/**
 * The state of a link. In large clusters Python sends only the links that are not simply connected.
 *
 * @param {SceneLink[]} links
 * @param {[number, number]} link
 * @returns {Pick<SceneLink, "state" | "words">}
 */
export function linkState(links, [a, b]) {
  return links.find((link) => link.a === a && link.b === b) ?? { state: "connected", words: "connected" };
}

/**
 * Whether there is anything to heal.
 *
 * @param {Pick<SceneLink, "state">} link
 */
export function hasFault({ state }) {
  return state === "cut" || state === "faulty";
}
