// Route the edges of the wait-for graph around the boxes between their ends.
export const BOX = { width: 176, height: 44 };
const BOW = 46, STEPS = 24, NEAR = 5, BEND_X = 54;
// The sideways offsets to try for an edge, in order of preference.
const BENDS = [0, 1, -1, 2, -2, 3, -3, 4, -4, 6, -6, 8, -8, 11, -11, 15, -15, 20, -20].map((step) => step * 28);

const middleOf = ([x, y]) => [x + BOX.width / 2, y + BOX.height / 2];

// Return where the line from the centre of a box to a point crosses the box's border.
function border([x, y], [tx, ty], gap = 0) {
  const [cx, cy] = middleOf([x, y]);
  const [dx, dy] = [tx - cx, ty - cy];
  const reach = Math.min(dx === 0 ? Infinity : (BOX.width / 2 + gap) / Math.abs(dx), dy === 0 ? Infinity : (BOX.height / 2 + gap) / Math.abs(dy), 1);
  return [cx + dx * reach, cy + dy * reach];
}

const round = (value) => Math.round(value * 10) / 10;

const along = ([a, b, c, d], i, t) => {
  const u = 1 - t;
  return u * u * u * a[i] + 3 * t * u * u * b[i] + 3 * t * t * u * c[i] + t * t * t * d[i];
};

// Return the SVG path and the label position of a cubic curve, given its four points.
function curve(points) {
  const [a, b, c, d] = points.map((point) => point.map(round).join(" "));
  return { d: `M${a}C${b} ${c} ${d}`, label: [along(points, 0, 0.5), along(points, 1, 0.5)], points };
}

function bent(from, to, bend) {
  const [ax, ay] = middleOf(from), [bx, by] = middleOf(to);
  const turn = bend / (Math.hypot(bx - ax, by - ay) || 1);
  const q = [(ax + bx) / 2 + (by - ay) * turn, (ay + by) / 2 - (bx - ax) * turn];
  const start = border(from, q), end = border(to, q, 3);
  const towards = (point) => [0, 1].map((i) => (point[i] + 2 * q[i]) / 3);
  return curve([start, towards(start), towards(end), end]);
}

// Route from the left side of one box to the right side of another, avoiding their neighbours.
function sideways([fx, fy], [tx, ty]) {
  const start = [fx, fy + BOX.height / 2], end = [tx + BOX.width + 3, ty + BOX.height / 2];
  const reach = Math.min(BEND_X, (start[0] - end[0]) / 2);
  return curve([start, [start[0] - reach, start[1]], [end[0] + reach, end[1]], end]);
}

// Count the sample points of a line that are behind or near a box, or off the canvas. Stop at
// `most`.
function hidden({ points }, boxes, most) {
  const [xs, ys] = [0, 1].map((i) => points.map((point) => point[i]));
  const [left, right, top, bottom] = [Math.min(...xs) - NEAR, Math.max(...xs) + NEAR, Math.min(...ys) - NEAR, Math.max(...ys) + NEAR];
  const close = boxes.filter(([x, y]) => x < right && x + BOX.width > left && y < bottom && y + BOX.height > top);
  if (close.length === 0 && left > 0 && top > 0) return 0;
  let count = 0;
  for (let i = 0; i <= STEPS && count < most; i += 1) {
    const px = along(points, 0, i / STEPS), py = along(points, 1, i / STEPS);
    count += px < NEAR || py < NEAR || close.some(([x, y]) => px > x - NEAR && px < x + BOX.width + NEAR && py > y - NEAR && py < y + BOX.height + NEAR);
  }
  return count;
}

// Return the straightest line that avoids all other boxes, or else the least hidden one.
export function around(from, to, boxes) {
  const others = boxes.filter((box) => box !== from && box !== to);
  let best = null, least = Infinity;
  const consider = (line) => {
    const count = hidden(line, others, least);
    if (count < least) [best, least] = [line, count];
    return least === 0;
  };
  if (from[0] > to[0] + BOX.width && consider(sideways(from, to))) return best;
  BENDS.some((bend) => consider(bent(from, to, bend)));
  return best;
}

// Bend an edge of a cycle away from the centre. A cycle of two has no centre.
export function outwards(from, to, centre) {
  if (centre === null) return bent(from, to, BOW * 2);
  const [ax, ay] = middleOf(from), [bx, by] = middleOf(to);
  const out = (by - ay) * ((ax + bx) / 2 - centre[0]) - (bx - ax) * ((ay + by) / 2 - centre[1]);
  return bent(from, to, out < 0 ? -BOW : BOW);
}

export function loop([x, y]) {
  const right = x + BOX.width, mid = y + BOX.height / 2;
  return { d: `M${right} ${mid - 10}C${right + 70} ${mid - 40} ${right + 70} ${mid + 40} ${right + 3} ${mid + 10}`, label: [right + 53, mid] };
}
