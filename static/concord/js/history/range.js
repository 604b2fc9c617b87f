// The time range of a page's charts, which is kept in the URL: `?range=24h` or `?from=…&to=…`.
// A range is a key of RANGES, or `{ from, to }` in milliseconds. The server fits `auto` to the data.
import { signal } from "@preact/signals";
import { useState } from "preact/hooks";
import { dateTime } from "../format.js";
import { t } from "../i18n.js";
import { html } from "../ui.js";

const RANGES = { auto: t("Auto"), "5m": t("5 min"), "1h": t("1 h"), "24h": t("24 h"), "7d": t("7 d"), "30d": t("30 d") };
const SPAN_MAX_MS = 31 * 86_400_000;
const SPAN_MIN_MS = 60_000;
const TIME_MAX_MS = 1e13 - 1;

const query = signal(location.search);
addEventListener("popstate", () => { query.value = location.search; });

// Return why a custom range is invalid, or null.
function findError({ from, to }) {
  if (!(from >= 0 && to <= TIME_MAX_MS)) return t("A range needs a start and an end, such as 2026-01-31T14:00:00Z.");
  if (to <= from) return t("The end of the range must be after its start.");
  return to - from > SPAN_MAX_MS ? t("A range can be at most 31 days long.") : null;
}

// Return the range in the URL. If it has none or an invalid one, return `fallback` and the error.
export function currentRange(fallback) {
  const asked = new URLSearchParams(query.value);
  if (asked.has("from") || asked.has("to")) {
    const range = { from: Date.parse(asked.get("from")), to: Date.parse(asked.get("to")) };
    const error = findError(range);
    return { range: error ? fallback : range, error };
  }
  const name = asked.get("range");
  if (name === null || Object.hasOwn(RANGES, name)) return { range: name ?? fallback, error: null };
  const values = { name: name.slice(0, 40), known: Object.keys(RANGES).join(", ") };
  return { range: fallback, error: t("“{name}” is not a range. Use one of: {known}.", values) };
}

export const rangeKey = (range) => (typeof range === "string" ? range : `${range.from}-${range.to}`);

// Return the URL `base` with a range. Null stands for the page's default range.
export function rangeUrl(range, base = location.href) {
  const url = new URL(base, location.href);
  for (const name of ["range", "from", "to"]) url.searchParams.delete(name);
  if (typeof range === "string") url.searchParams.set("range", range);
  else if (range) for (const name of ["from", "to"]) url.searchParams.set(name, new Date(range[name]).toISOString());
  return url.href;
}

function goTo(url) {
  history.pushState(null, "", url);
  query.value = location.search;
}

const setRange = (range) => goTo(rangeUrl(range));

export function zoomTo(from, to) {
  const margin = Math.max(0, SPAN_MIN_MS - (to - from)) / 2;
  setRange({ from: Math.floor((from - margin) / 1000) * 1000, to: Math.ceil((to + margin) / 1000) * 1000 });
}

function ChoiceLink({ url, current, children }) {
  const follow = (event) => {
    if (event.metaKey || event.ctrlKey || event.shiftKey) return;
    event.preventDefault();
    goTo(url);
  };
  return html`<a href=${url} aria-current=${current ? "true" : null} onClick=${follow}>${children}</a>`;
}

const RangeLink = ({ range, ...rest }) => html`<${ChoiceLink} url=${rangeUrl(range)} ...${rest} />`;

// The Celery queue whose charts are shown. The empty name stands for all queues.
export const currentQueue = () => new URLSearchParams(query.value).get("queue") ?? "";

export function QueueLink({ name, children }) {
  const url = new URL(query.value || "?", location.href);
  if (name) url.searchParams.set("queue", name);
  else url.searchParams.delete("queue");
  return html`<${ChoiceLink} url=${url.href} current=${name === currentQueue()}>${children}<//>`;
}

function CustomRange({ shown, onDone }) {
  const [error, setError] = useState(null);
  // Keep the first values, so that a refresh of the charts does not overwrite what is being typed.
  const [initial] = useState(shown);
  const submit = (event) => {
    event.preventDefault();
    const { from, to } = event.target.elements;
    const range = { from: Date.parse(from.value), to: Date.parse(to.value) };
    setError(findError(range));
    if (findError(range)) return;
    setRange(range);
    onDone();
  };
  const field = (name, label) => html`<label>${label}
    <input type="datetime-local" step="1" required name=${name} defaultValue=${dateTime(initial[name]).replace(" ", "T")} /></label>`;
  return html`<form class="hist-custom" onSubmit=${submit}>${field("from", t("From"))}${field("to", t("To"))}
    <button class="btn" type="submit">${t("Show range")}</button>${error && html`<p class="bad" role="alert">${error}</p>`}</form>`;
}

// `shown` is the `{ from, to }` on screen. A `fallback` of that shape is an incident's period.
export function RangePicker({ range, fallback, shown }) {
  const [editing, setEditing] = useState(false);
  const isIncident = typeof fallback !== "string" && rangeKey(range) === rangeKey(fallback);
  return html`<div class="seg" role="group" aria-label=${t("Time range")}>
      ${typeof fallback !== "string" && html`<${RangeLink} range=${null} current=${isIncident}>${t("Incident")}<//>`}
      ${Object.entries(RANGES).map(([name, label]) => html`<${RangeLink} range=${name} current=${name === range}>${label}<//>`)}
      <button type="button" aria-expanded=${editing} aria-current=${typeof range !== "string" && !isIncident ? "true" : null}
        onClick=${() => setEditing(!editing)}>${t("Custom")}</button></div>
    ${editing && html`<${CustomRange} shown=${shown} onDone=${() => setEditing(false)} />`}`;
}
