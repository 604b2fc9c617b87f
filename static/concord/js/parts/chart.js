// Sparklines, and helpers for the pages' own charts.
import { useMemo } from "preact/hooks";
import { html } from "../ui.js";

const line = (points) => points.map(([x, y], i) => `${i ? "L" : "M"}${x.toFixed(1)},${y.toFixed(1)}`).join("");

// A busy row changes many times for each new point of its sparkline.
export const Spark = ({ values, hue = "" }) => useMemo(() => drawSpark(values, hue), [values.join(), hue]);

function drawSpark(values, hue) {
  const width = 64, height = 20, top = Math.max(...values, 0.001);
  const x = (i) => (i * (width - 3)) / Math.max(1, values.length - 1);
  const points = values.map((value, i) => [x(i), height - 2 - (value / top) * (height - 4)]);
  const last = points.at(-1) ?? [0, height];
  return html`<svg class="spark" width=${width} viewBox=${`0 0 ${width} ${height}`} data-s=${hue} aria-hidden="true">
    <path class="a" d=${`${line(points)}L${last[0]},${height}L0,${height}Z`} /><path d=${line(points)} />
    <circle class="e" cx=${last[0]} cy=${last[1]} r="1.9" /></svg>`;
}

// Return a round number at or above `value`, for the top of an axis.
export function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [1, 2, 5, 10].map((step) => step * power).find((step) => step >= value);
}

// Call `draw(width)` now and whenever the element's width changes.
export function onResize(element, draw) {
  new ResizeObserver(([entry]) => draw(Math.floor(entry.contentRect.width))).observe(element);
}
