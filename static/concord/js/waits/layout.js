// Compute the layout of the wait-for graph. Cycles are rings on the left. Other waiters are in
// columns to the right, next to their holders. The same graph always gives the same layout.
import { around, BOX, loop, outwards } from "./lines.js";

export { BOX };
const NODES_MAX = 60, LEFT = 28, TOP = 28, GAP_Y = 26, GAP_X = 148, LABEL_MAX = 17;
// The label between the two edges of a pair has less space.
const PAIR_LABEL_MAX = 13;

export const shorten = (text, most) => (text.length <= most ? text : `…${text.slice(1 - most)}`);
// Return a context without its type prefix.
export const contextName = (context) => context.slice(context.indexOf(":") + 1);

function nodesOf(edges) {
  const nodes = new Map();
  for (const edge of edges) {
    for (const [id, owner] of [[edge.waiter, edge.waiter_owner], [edge.holder, edge.holder_owner]]) {
      if (!nodes.has(id)) nodes.set(id, { id, owner, since: null, key: null });
    }
    Object.assign(nodes.get(edge.waiter), { since: edge.since, key: edge.key });
  }
  return nodes;
}

// Return the subgraph of the waits that are in a cycle or blocked by one.
export function stuckOnly({ edges, cycles, behind }) {
  const stuck = new Set([...behind, ...cycles.flat().map((i) => edges[i].waiter)]);
  const kept = edges.map((edge, i) => [edge, i]).filter(([edge]) => stuck.has(edge.waiter) && stuck.has(edge.holder));
  const place = new Map(kept.map(([, i], at) => [i, at]));
  return { edges: kept.map(([edge]) => edge), cycles: cycles.map((cycle) => cycle.map((i) => place.get(i))), behind };
}

function ring(ids, left, top) {
  const count = ids.length;
  if (count === 1) return { at: new Map([[ids[0], [left, top]]]), right: left + BOX.width, bottom: top + BOX.height + 40, centre: [left + BOX.width / 2, top + BOX.height / 2] };
  if (count === 2) {
    const at = new Map([[ids[0], [left, top]], [ids[1], [left, top + 190]]]);
    return { at, right: left + BOX.width + 60, bottom: top + 190 + BOX.height, centre: null };
  }
  const rx = Math.max(150, count * 44), ry = Math.max(130, count * 32);
  const squeeze = count === 3 ? 0.66 : 1;
  const at = new Map();
  ids.forEach((id, i) => {
    // Put the first node at the top left and the last at the right, where outside edges arrive.
    const angle = 2 * Math.PI * ((i + 1) / count);
    at.set(id, [left + rx * squeeze + rx * Math.cos(angle) * (Math.cos(angle) < 0 && count === 3 ? 2 * squeeze : 1), top + ry * 0.87 - ry * Math.sin(angle) * (count === 3 ? 1 : 0.87)]);
  });
  const xs = [...at.values()].map(([x]) => x), ys = [...at.values()].map(([, y]) => y);
  const [dx, dy] = [left - Math.min(...xs), top - Math.min(...ys)];
  for (const [id, [x, y]] of at) at.set(id, [x + dx, y + dy]);
  const right = Math.max(...xs) + dx + BOX.width, bottom = Math.max(...ys) + dy + BOX.height;
  return { at, right, bottom, centre: [(left + right) / 2, (top + bottom) / 2] };
}

// Return each node's distance from the holder or cycle that ultimately blocks it.
function depths(nodes, edges, rooted) {
  const depth = new Map([...rooted].map((id) => [id, 0]));
  const waits = new Set(edges.map((edge) => edge.waiter));
  for (const id of nodes.keys()) if (!waits.has(id)) depth.set(id, 0);
  for (let front = [...depth.keys()]; front.length > 0;) {
    const next = [];
    for (const edge of edges) {
      if (depth.has(edge.waiter) || !front.includes(edge.holder)) continue;
      depth.set(edge.waiter, depth.get(edge.holder) + 1);
      next.push(edge.waiter);
    }
    front = next;
  }
  return depth;
}

export function layout(graph) {
  const nodes = nodesOf(graph.edges);
  const at = new Map(), centres = new Map();
  let right = LEFT, bottom = TOP;
  const cycles = graph.cycles.map((cycle) => cycle.map((i) => graph.edges[i]));
  for (const cycle of cycles) {
    const placed = ring(cycle.map((edge) => edge.waiter), LEFT, bottom);
    for (const [id, point] of placed.at) at.set(id, point);
    for (const edge of cycle) centres.set(edge, placed.centre);
    right = Math.max(right, placed.right);
    bottom = placed.bottom + GAP_Y * 2;
  }
  const depth = depths(nodes, graph.edges, at.keys());
  const columns = [];
  // Nodes without a depth, whose blocking wait is not drawn, also go in the first column.
  for (const id of nodes.keys()) if (!at.has(id)) (columns[depth.get(id) ?? 0] ??= []).push(id);
  let drawn = at.size, x = LEFT;
  for (let i = 0; i < columns.length; i += 1) {
    const ids = (columns[i] ?? []).slice(0, Math.max(0, NODES_MAX - drawn));
    drawn += ids.length;
    const preferredY = new Map(ids.map((id) => {
      const targets = graph.edges.filter((edge) => edge.waiter === id && at.has(edge.holder)).map((edge) => at.get(edge.holder)[1]);
      return [id, targets.length ? targets.reduce((sum, y) => sum + y, 0) / targets.length : bottom];
    }));
    ids.sort((a, b) => preferredY.get(a) - preferredY.get(b) || (a < b ? -1 : 1));
    if (i > 0) x = i === 1 ? Math.max(right, LEFT + BOX.width) + GAP_X : x + BOX.width + GAP_X;
    // Centre each group of waiters next to its holder, without overlapping.
    let free = i === 0 ? bottom : TOP;
    for (let start = 0; start < ids.length;) {
      let end = start;
      while (end < ids.length && preferredY.get(ids[end]) === preferredY.get(ids[start])) end += 1;
      const height = (end - start) * (BOX.height + GAP_Y) - GAP_Y;
      let y = i === 0 ? free : Math.max(free, preferredY.get(ids[start]) + BOX.height / 2 - height / 2);
      for (const id of ids.slice(start, end)) {
        at.set(id, [x, y]);
        y += BOX.height + GAP_Y;
      }
      free = y;
      start = end;
    }
  }
  return picture({ graph, nodes, at, centres, cycles, left: nodes.size - at.size });
}

function picture({ graph, nodes, at, centres, cycles, left }) {
  const numbers = new Map(cycles.flatMap((cycle) => cycle.map((edge, i) => [edge, i + 1])));
  const inCycle = new Set(cycles.flat().map((edge) => edge.waiter));
  const stuck = new Set(graph.behind);
  const places = [...at.values()];
  const edges = graph.edges.filter((edge) => at.has(edge.waiter) && at.has(edge.holder)).map((edge) => {
    const [from, to] = [at.get(edge.waiter), at.get(edge.holder)];
    const number = numbers.get(edge) ?? null;
    const line = edge.waiter === edge.holder ? loop(from) : number === null ? around(from, to, places) : outwards(from, to, centres.get(edge));
    return { key: `${edge.waiter}\n${edge.holder}\n${edge.key}`, d: line.d, label: line.label, number, any: edge.any_of, text: shorten(edge.name, centres.get(edge) === null ? PAIR_LABEL_MAX : LABEL_MAX) };
  });
  const boxes = [...at].map(([id, [x, y]]) => ({ ...nodes.get(id), x, y, hue: inCycle.has(id) ? "cyc" : stuck.has(id) ? "stuck" : "" }));
  const reach = edges.map((edge) => edge.label[0] + edge.text.length * 6.6 + 24);
  return {
    boxes, edges, left,
    width: Math.max(0, ...boxes.map((box) => box.x + BOX.width), ...reach) + LEFT,
    height: Math.max(0, ...boxes.map((box) => box.y + BOX.height), ...edges.map((edge) => edge.label[1])) + TOP,
  };
}
