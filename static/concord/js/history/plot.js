// One uPlot chart, with its legend, markers and the values under the pointer.
import { signal } from "@preact/signals";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { clock, dateTime } from "../format.js";
import { t } from "../i18n.js";
import { now, serverNow } from "../live/clock.js";
import { html } from "../ui.js";
import { incidentBands } from "./incident_bands.js";
import { zoomTo } from "./range.js";

const MARKER_REACH_PX = 5;
const TIP_MARKERS = 4;
const LOAD_RETRY_MS = 2_500;
const DAY_MS = 86_400_000;
const WHOLE_STEPS = Array.from({ length: 12 }, (_, power) => [1, 2, 5].map((step) => step * 10 ** power)).flat();

// A canvas cannot use the style sheet's colours, so the charts are drawn again for a new theme.
const theme = signal(0);
const onThemeChange = () => { theme.value += 1; };
new MutationObserver(onThemeChange).observe(document.documentElement, { attributeFilter: ["data-theme"] });
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", onThemeChange);

// Load the library separately, so that the rest of the page does not wait for it.
const library = signal(null);
async function loadLibrary(attempt = 0) {
  try {
    // The browser remembers a failed import by its URL, so each retry has a new fragment.
    library.value = (await import(attempt ? `${import.meta.resolve("uplot")}#${attempt}` : "uplot")).default;
  } catch {
    setTimeout(loadLibrary, LOAD_RETRY_MS, attempt + 1);
  }
}
loadLibrary();

// Use a new element each time. On an existing one, a transition would report the previous colour.
function resolveColour(element, token) {
  const probe = document.createElement("i");
  probe.style.color = `var(--${token})`;
  element.append(probe);
  const { color } = getComputedStyle(probe);
  probe.remove();
  return color;
}

export const pointStart = (data, index) => data.first_ms + index * data.step_ms;
// A range may reach into the future, but an open incident has only lasted until now.
const incidentEnd = (incident) => incident.ended_ms ?? serverNow();

function tickLabel(ms, stepMs) {
  const isMidnight = clock(ms, false) === "00:00:00";
  return stepMs >= DAY_MS || isMidnight ? dateTime(ms).slice(5, 10) : clock(ms, false).slice(0, stepMs < 60_000 ? 8 : 5);
}

// Return the indexes of the points between two gaps, which no line would show.
function isolatedPoints(plot, series) {
  const values = plot.data[series];
  return values.flatMap((value, i) => (value != null && values[i - 1] == null && values[i + 1] == null ? [i] : []));
}

function drawMarkers(plot, data, colours) {
  const { ctx, bbox } = plot;
  const x = (ms) => plot.valToPos(Math.min(Math.max(ms, data.from_ms), data.to_ms), "x", true);
  const pixel = devicePixelRatio;
  // Whole pixels, so that neighbouring bands leave no seam.
  const spans = data.incidents.filter((incident) => incidentEnd(incident) >= data.from_ms).map((incident) => {
    const left = Math.round(x(incident.started_ms));
    return { left, right: Math.round(Math.max(left + 2 * pixel, x(incidentEnd(incident)))), isDown: incident.status === "down" };
  });
  ctx.save();
  for (const { left, right, isDown } of incidentBands(spans)) {
    const width = right - left;
    ctx.fillStyle = isDown ? colours.bad : colours.wait;
    ctx.globalAlpha = 0.13;
    ctx.fillRect(left, bbox.top, width, bbox.height);
    ctx.globalAlpha = 1;
    ctx.fillRect(left, bbox.top - 4 * pixel, width, 3 * pixel);
  }
  ctx.strokeStyle = colours.accent;
  ctx.lineWidth = pixel;
  ctx.setLineDash([3 * pixel, 3 * pixel]);
  ctx.beginPath();
  for (const { at_ms: at } of data.interventions) {
    ctx.moveTo(x(at), bbox.top - 4 * pixel);
    ctx.lineTo(x(at), bbox.top + bbox.height);
  }
  ctx.stroke();
  ctx.restore();
}

function axes(chart, element) {
  const font = `10.5px ${getComputedStyle(element).getPropertyValue("--mono")}`;
  const shared = { font, stroke: resolveColour(element, "ink-3"), ticks: { show: false }, gap: 4 };
  const labels = (_, ticks) => ticks.map((value) => (value === 0 ? "0" : chart.format(value)));
  const width = (_, texts) => Math.max(40, 10 + 6.5 * Math.max(0, ...(texts ?? []).map((text) => text.length)));
  return [
    { ...shared, size: 22, space: 72, grid: { show: false }, values: (_, ticks, _axis, _space, step) => ticks.map((ms) => tickLabel(ms, step)) },
    { ...shared, size: width, space: 32, grid: { stroke: resolveColour(element, "line-soft"), width: 1 }, values: labels, ...(chart.whole && { incrs: WHOLE_STEPS }) },
  ];
}

// `latest.current` has the data to draw. `onHover` gets the pointer's position, or null.
function options(chart, element, latest, onHover) {
  const colour = (token) => resolveColour(element, token);
  const markerColours = { bad: colour("bad-fill"), wait: colour("wait-fill"), accent: colour("accent") };
  const hover = (plot) => {
    const { left, idx } = plot.cursor;
    const at = (offset) => plot.posToVal(left + offset, "x");
    onHover(idx == null ? null : { index: idx, from: at(-MARKER_REACH_PX), to: at(MARKER_REACH_PX), isLeft: left < plot.over.clientWidth / 2 });
  };
  const zoom = (plot) => {
    const { left, width } = plot.select;
    plot.setSelect({ width: 0, height: 0 }, false);
    if (width > 0) zoomTo(plot.posToVal(left, "x"), plot.posToVal(left + width, "x"));
  };
  return {
    width: element.clientWidth,
    height: element.clientHeight,
    ms: 1,
    padding: [10, 20, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { setScale: false, dist: 6 }, points: { size: 6 } },
    scales: {
      x: { range: () => [latest.current.from_ms, latest.current.to_ms] },
      y: { range: (_, _min, max) => [0, chart.top ?? (max > 0 ? max * 1.1 : 1)] },
    },
    axes: axes(chart, element),
    series: [{}, ...chart.lines.map(({ hue }, i) => {
      const stroke = colour(`${hue}-fill`);
      // The second line is dashed, so that colour is not the only difference.
      return { stroke, width: 1.5, dash: i ? [4 * devicePixelRatio, 2 * devicePixelRatio] : [], points: { show: false, size: 4, fill: stroke, filter: isolatedPoints } };
    })],
    hooks: { drawAxes: [(plot) => drawMarkers(plot, latest.current, markerColours)], setCursor: [hover], setSelect: [zoom] },
  };
}

export const Key = ({ hue, dashed }) => html`<i class=${dashed ? "hist-key dashed" : "hist-key"} data-s=${hue}></i>`;

export const describeIntervention = ({ action, name, actor }) => t("{action}: {name}, by {actor}", { action, name, actor });

function Tip({ chart, series, data, pointer }) {
  const start = pointStart(data, pointer.index);
  const markers = [
    ...data.incidents.filter((each) => each.started_ms <= pointer.to && incidentEnd(each) >= pointer.from).map((each) => each.title),
    ...data.interventions.filter((each) => each.at_ms >= pointer.from && each.at_ms <= pointer.to).map(describeIntervention),
  ];
  return html`<div class=${pointer.isLeft ? "hist-tip right" : "hist-tip"} aria-hidden="true">
    <p class="dim num">${dateTime(start)} – ${clock(start + data.step_ms, false)}</p>
    ${chart.lines.map(({ name, label, hue }, i) => {
      const value = series[name][pointer.index];
      return html`<p class="value"><${Key} hue=${hue} dashed=${i > 0} />${label}<b>${value == null ? t("No data") : chart.format(value)}</b></p>`;
    })}
    ${markers.slice(0, TIP_MARKERS).map((text) => html`<p class="marker">${text}</p>`)}</div>`;
}

function describeLine(chart, { name, label }, series) {
  const known = series[name].filter((value) => value != null);
  if (known.length === 0) return t("{label}: no data.", { label });
  return t("{label}: between {lowest} and {highest}.", { label, lowest: chart.format(Math.min(...known)), highest: chart.format(Math.max(...known)) });
}

// `data` is the content of a history topic, and `series` its part for this chart's primitive.
export function Plot({ chart, series, data }) {
  const box = useRef(null), plot = useRef(null), latest = useRef(data);
  const [pointer, setPointer] = useState(null);
  const UPlot = library.value;
  latest.current = data;
  const columns = () => {
    const lines = chart.lines.map(({ name }) => series[name]);
    return [lines[0].map((_, i) => pointStart(data, i + 0.5)), ...lines];
  };
  useLayoutEffect(() => {
    if (UPlot === null) return undefined;
    const element = box.current;
    plot.current = new UPlot(options(chart, element, latest, setPointer), columns(), element);
    const resizes = new ResizeObserver(() => plot.current.setSize({ width: element.clientWidth, height: element.clientHeight }));
    resizes.observe(element);
    return () => {
      resizes.disconnect();
      plot.current.destroy();
    };
  }, [UPlot, theme.value]);
  useEffect(() => { plot.current?.setData(columns()); }, [data]);
  useEffect(() => {
    const hasOpenIncident = data.incidents.some((incident) => incident.ended_ms === null);
    return hasOpenIncident && serverNow() < data.to_ms ? now.subscribe(() => plot.current?.redraw(false)) : undefined;
  }, [data]);
  const isEmpty = chart.lines.every(({ name }) => series[name].every((value) => value == null));
  return html`<figure class="hist-chart" data-chart=${chart.id}>
    <figcaption><b>${chart.title}</b><span class="lg">${chart.lines.map(({ label, hue }, i) => html`<span><${Key} hue=${hue} dashed=${i > 0} />${label}</span>`)}</span></figcaption>
    <div class="hist-plot">
      <div class="hist-canvas" ref=${box} role="img" aria-label=${chart.lines.map((line) => describeLine(chart, line, series)).join(" ")}></div>
      ${isEmpty && html`<p class="hist-none">${t("No data in this range")}</p>`}
      ${pointer && html`<${Tip} chart=${chart} series=${series} data=${data} pointer=${pointer} />`}</div></figure>`;
}
