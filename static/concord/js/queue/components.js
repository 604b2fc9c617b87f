// Components for a queue: its state badges, rates and sparkline.
import { shell } from "../boot.js";
import { duration, figure } from "../format.js";
import { t } from "../i18n.js";
import { dataNow, dataStale } from "../live/freshness.js";
import { feedStatus } from "../live/socket.js";
import { html, Icon } from "../ui.js";
import { stateAt } from "./state.js";

const BUCKET_S = 10;

// The time that a row describes. An operator's action samples the queue, even without an observer.
export const timeOf = (row) => Math.max(dataNow(), row.seen ?? 0);

// The state is unknown while the feed is stale.
export const stateNow = (row) =>
  feedStatus.value === "stale" && !row.disputed ? "unknown" : stateAt(row, dataNow(), shell);

export function QueueState({ state, extra = "" }) {
  const [label, icon, hue, ended] = shell.labels.queues[state];
  const cls = ["st", ended && !extra ? "end" : "", extra].filter(Boolean).join(" ");
  return html`<span class=${cls} data-s=${hue}><${Icon} name=${icon} />${label}</span>`;
}

export function MessageState({ state }) {
  const [label, icon, hue] = shell.labels.messages[state] ?? [state, "unknown", "unknown"];
  return html`<span class="st" data-s=${hue}><${Icon} name=${icon} />${label}</span>`;
}

export const messageUrl = (store, id) => `${shell.messages}${encodeURIComponent(store)}/${encodeURIComponent(id)}`;

// Return the messages per second in the last complete bucket, or null if unknown.
export const rateOf = (counts) => (!dataStale.value && counts.length && counts.at(-1) !== null ? counts.at(-1) / BUCKET_S : null);
export const formatRate = (rate) => (rate === null ? "–" : figure(rate));
export const ageOf = (row) => (row.oldest === null ? null : Math.max(0, timeOf(row) - row.oldest));

const line = (points) => points.map(([x, y], i) => `${i ? "L" : "M"}${x.toFixed(1)},${y.toFixed(1)}`).join("");

// A sparkline with the outgoing rate as a filled line and the incoming rate as a dashed line.
export function Flow({ row, hue = "" }) {
  // A bucket that was not sampled is left out, because drawing it would show a drop to zero.
  const [came, acked] = [row.came, row.acked].map((values) => values.filter((value) => value !== null));
  const width = 200, height = 20, count = Math.min(came.length, acked.length);
  if (dataStale.value) return html`<span class="dim">–</span>`;
  if (count < 2) return html`<span class="dim">${row.counts ? t("no rates yet") : t("not reported")}</span>`;
  const top = Math.max(1, ...came, ...acked);
  const at = (values) => values.map((value, i) => [(i * (width - 3)) / (count - 1), height - 2 - (value / top) * (height - 4)]);
  const out = at(acked);
  const [x, y] = out.at(-1);
  return html`<svg class="spark flow" viewBox=${`0 0 ${width} ${height}`} preserveAspectRatio="none" data-s=${hue} aria-hidden="true">
    <path class="a" d=${`${line(out)}L${x},${height}L0,${height}Z`} /><path class="two" d=${line(at(came))} vector-effect="non-scaling-stroke" />
    <path d=${line(out)} vector-effect="non-scaling-stroke" /><path class="dot" d=${`M${x},${y}h0`} vector-effect="non-scaling-stroke" /></svg>`;
}

export const Oldest = ({ row }) => {
  const age = ageOf(row);
  return age === null ? html`<span class="dim">–</span>` : duration(age);
};
