// The time axis that both timelines share. Times are virtual microseconds.
import { t } from "../i18n.js";
import { textWidth } from "./labels.js";

const MARGIN = 12, TICK_GAP = 12, LONG_WAIT_US = 8000;

// Format the time since the start as `7.1 ms`, `110 ms` or `4.92 s`.
export function formatTime(us) {
  if (us >= 999_500) return t("{number} s", { number: (us / 1e6).toFixed(2) });
  return t("{number} ms", { number: (us / 1000).toFixed(us > 0 && us < 99_950 ? 1 : 0) });
}

// A run mixes steps of 0.3 ms with waits of 16 s, so a gap's width grows with its logarithm.
const weight = (gap) => 1 + 3 * Math.log10(1 + gap / 1000);

// Spread the events of all `sides` over `width` pixels, with room for the final states at the end.
export function sharedAxis(sides, width) {
  const happened = sides.flatMap(({ lines, arrows }) => [...lines.map(({ at }) => at), ...arrows.map(({ start }) => start)]);
  const last = Math.max(0, ...happened);
  const ends = sides.flatMap(({ bars }) => bars.flatMap(({ start, end }) => [start, end ?? start])).filter((at) => at <= last);
  const times = [...new Set([0, ...happened, ...ends])].sort((a, b) => a - b);
  const offsets = [0];
  times.slice(1).forEach((at, i) => offsets.push(offsets[i] + weight(at - times[i])));
  const scale = (width - MARGIN - (width > 600 ? 124 : 30)) / (offsets.at(-1) || 1);
  const edge = width - 6;
  function x(at) {
    if (at === null || at > last) return edge;
    const i = times.findLastIndex((each) => each <= at);
    const share = at === times[i] ? 0 : weight(at - times[i]) / weight(times[i + 1] - times[i]);
    return MARGIN + scale * (offsets[i] + share * ((offsets[i + 1] ?? 0) - offsets[i]));
  }
  const waits = times.flatMap((at, i) => (i > 0 && at - times[i - 1] > LONG_WAIT_US ? [[times[i - 1], at]] : []));
  waits.sort((a, b) => (b[1] - b[0]) - (a[1] - a[0]));
  const faults = sides.flatMap((side) => side.faults.map(({ at }) => at));
  const ticks = pickTicks([faults[0] ?? 0, last, 0, ...faults, ...waits.map(([, end]) => end), ...times], x, width);
  return { x, ticks, width, edge, last };
}

// Label as many of the times as fit, the most important first.
function pickTicks(times, x, width) {
  const ticks = [];
  for (const at of times) {
    const text = formatTime(at), size = textWidth(text, "tick");
    const left = Math.max(4, Math.min(x(at) - size / 2, width - size - 4));
    const clashes = (other) => other.text === text || (left < other.right + TICK_GAP && other.left < left + size + TICK_GAP);
    if (!ticks.some(clashes)) ticks.push({ x: x(at), left, right: left + size, text });
  }
  return ticks;
}
