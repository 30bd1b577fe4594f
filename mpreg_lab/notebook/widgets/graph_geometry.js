// @ts-check
// The geometry of the graph: which boxes are connected or next to each other. Boxes and edges are indices.

/** @import { PictureEdge } from "./run_messages.d.ts" */

/**
 * @typedef {{ x: number, y: number, width: number, height: number }} Rectangle
 * @typedef {{ box: number, edge: number }} Link
 * @typedef {{ up: Link[], down: Link[] }} Links The links of one box: to what it needs, and to what needs it.
 */

const ROWS_OF_A_PAGE_KEY = 10;

/**
 * The links of each box.
 *
 * @param {number} boxCount
 * @param {PictureEdge[]} edges
 * @returns {Links[]}
 */
export function linksOf(boxCount, edges) {
  /** @type {Links[]} */
  const links = Array.from({ length: boxCount }, () => ({ up: [], down: [] }));
  edges.forEach(({ source, target }, edge) => {
    links[source].down.push({ box: target, edge });
    links[target].up.push({ box: source, edge });
  });
  return links;
}

/**
 * A box, its direct and indirect dependencies and dependents, and the edges between them.
 *
 * @param {Links[]} links
 * @param {number} box
 */
export function related(links, box) {
  const boxes = new Set([box]);
  /** @type {Set<number>} */
  const edges = new Set();
  for (const direction of /** @type {const} */ (["up", "down"])) {
    // The loop also visits the items that it adds to the set.
    const reached = new Set([box]);
    for (const from of reached) {
      for (const link of links[from][direction]) {
        edges.add(link.edge);
        reached.add(link.box);
        boxes.add(link.box);
      }
    }
  }
  return { boxes, edges };
}

/**
 * The box to which an arrow key moves the focus: along an edge if one leads in that direction, else the nearest one.
 *
 * @param {Rectangle[]} boxes
 * @param {Links[]} links
 * @param {number} from
 * @param {readonly [number, number]} direction
 */
export function nextBox(boxes, links, from, [dx, dy]) {
  const [x, y] = centre(boxes[from]);
  /** @param {number} box */
  const distance = (box) => {
    const [toX, toY] = centre(boxes[box]);
    const ahead = (toX - x) * dx + (toY - y) * dy;
    const aside = Math.abs((toX - x) * dy + (toY - y) * dx);
    return ahead > 1 ? ahead + 3 * aside : Number.POSITIVE_INFINITY;
  };
  /** @param {number[]} candidates */
  const nearest = (candidates) => candidates.reduce((best, box) => (distance(box) < distance(best) ? box : best), from);
  const linked = nearest([...links[from].up, ...links[from].down].map((link) => link.box));
  return linked === from ? nearest(boxes.map((_, box) => box)) : linked;
}

/** @param {Rectangle} box */
function centre({ x, y, width, height }) {
  return [x + width / 2, y + height / 2];
}

/**
 * The edges between each box of a path and the next one. The arrow to the statement of a loop leads through its table.
 *
 * @param {PictureEdge[]} edges
 * @param {number[]} path
 * @param {(box: number) => boolean} isTable
 */
export function edgesAlong(edges, path, isTable = () => false) {
  const drawn = new Set(edges.map(({ source, target }) => `${source} ${target}`));
  const pairs = new Set(
    path.flatMap((box, i) => {
      const direct = `${path[i - 1]} ${box}`;
      if (drawn.has(direct)) return [direct];
      const tables = edges.filter(({ source, target }) => target === box && isTable(source));
      return tables.flatMap(({ source }) => [`${path[i - 1]} ${source}`, `${source} ${box}`]);
    }),
  );
  return new Set(edges.flatMap(({ source, target }, edge) => (pairs.has(`${source} ${target}`) ? [edge] : [])));
}

/**
 * How far to scroll to show the range `low` to `high` between `start` and `end`. If it does not fit, `low` is shown.
 *
 * @param {number} low
 * @param {number} high
 * @param {number} start
 * @param {number} end
 */
export function scrollInto(low, high, start, end) {
  if (low < start) return low - start;
  return high > end ? Math.min(high - end, low - start) : 0;
}

/**
 * The row and the column of a table to which a key moves the focus. null: it is another key, or leads out of the table.
 *
 * @param {number[]} lengths The number of cells in each row.
 * @param {number[]} place
 * @param {string} key
 */
export function nextCell(lengths, [row, column], key) {
  const last = lengths.length - 1;
  /** @type {Record<string, number[]>} */
  const places = {
    ArrowLeft: [row, column - 1],
    ArrowRight: [row, column + 1],
    ArrowUp: [row - 1, column],
    ArrowDown: [row + 1, column],
    Home: [row, 0],
    End: [row, lengths[row] - 1],
    PageUp: [Math.max(0, row - ROWS_OF_A_PAGE_KEY), column],
    PageDown: [Math.min(last, row + ROWS_OF_A_PAGE_KEY), column],
  };
  if (!Object.hasOwn(places, key)) return null;
  const [toRow, toColumn] = places[key];
  if (toRow < 0 || toRow > last || toColumn < 0 || toColumn >= lengths[row]) return null;
  return [toRow, Math.min(toColumn, lengths[toRow] - 1)];
}
