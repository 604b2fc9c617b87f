// The time axis of a swimlane. It separates events that are close together and collapses long idle
// gaps.
import { span, tick } from "../format.js";

const LEFT = 16, STEP = 34, FOLD = 68, FOLD_FROM = 1000, LETTER = 6.4, PAD = 4;

// `tail` is the space for labels after the last event. `step` is the minimum space between two
// events.
export function axis(times, width, tail, { step = STEP, foldFrom = FOLD_FROM } = {}) {
  const moments = [...new Set(times)].sort((a, b) => a - b);
  const gaps = moments.slice(1).map((time, i) => time - moments[i]);
  const typical = [...gaps].sort((a, b) => a - b)[Math.floor(gaps.length / 2)] ?? 0;
  const limit = Math.max(foldFrom, typical * 12);
  const folded = gaps.map((gap) => gap > limit);
  const open = gaps.filter((_, i) => !folded[i]);
  const fixed = LEFT + tail + folded.filter(Boolean).length * (FOLD + step) + open.length * step;
  const scale = Math.max(0, width - fixed) / Math.max(1, open.reduce((sum, gap) => sum + gap, 0));
  const at = new Map();
  const folds = [];
  let x = LEFT;
  moments.forEach((time, i) => {
    if (i > 0 && folded[i - 1]) {
      folds.push({ x: x + step / 2, width: FOLD, ms: gaps[i - 1], text: span(gaps[i - 1]) });
      x += FOLD + step;
    } else if (i > 0) x += step + gaps[i - 1] * scale;
    at.set(time, x);
  });
  const last = moments.at(-1);
  return { x: (time) => at.get(time) ?? at.get(last), folds, moments, end: Math.max(width, x + tail), last: x };
}

// Return the parts of a range that no collapsed gap covers.
export function pieces(from, to, folds) {
  let found = [[from, to]];
  for (const fold of folds) {
    found = found.flatMap(([a, b]) => [[a, Math.min(b, fold.x)], [Math.max(a, fold.x + fold.width), b]])
      .filter(([a, b]) => b - a > 2);
  }
  return found;
}

// Return the width of a text in Latin letters. A Chinese, Japanese or Korean character is wider.
export const letters = (text) => text.length + 0.8 * (text.match(/[\u2e80-\ud7ff\uff00-\uff60]/g)?.length ?? 0);

// Prevents overlapping labels. `claim()` reserves a position, or returns false if it is occupied.
export class LabelSpace {
  constructor() {
    this.taken = [];
  }

  claim(x, y, length) {
    const box = { left: x - PAD, right: x + length * LETTER + PAD, y };
    const free = this.taken.every((other) => Math.abs(other.y - y) > 11 || other.right < box.left || other.left > box.right);
    if (free) this.taken.push(box);
    return free;
  }
}

// Format a time, including the second only if it differs from that of the previous label.
const second = (time) => tick(time, true).slice(0, 2);
const ofDay = (time, before) => tick(time, before === null || second(before) !== second(time));

// Return the axis labels: centred if there is space, otherwise to the right of their tick, or
// omitted.
export function ticks(place, reserved, say = ofDay) {
  const places = new LabelSpace();
  for (const fold of place.folds) places.claim(fold.x + (fold.width - fold.text.length * LETTER) / 2, 0, fold.text.length);
  if (reserved !== null) places.claim(reserved - 17, 0, 5.4);
  const found = [];
  let before = null;
  for (const time of place.moments) {
    const x = place.x(time);
    if (x === reserved) continue;
    const text = say(time, before);
    const half = (text.length * LETTER) / 2;
    const anchor = found.length > 0 && places.claim(x - half, 0, text.length) ? "middle"
      : places.claim(x, 0, text.length) ? "start" : null;
    if (anchor === null) continue;
    found.push({ x, text, anchor });
    before = time;
  }
  return found;
}
