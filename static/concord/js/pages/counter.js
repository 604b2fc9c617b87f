// The detail page of a counter.
import { computed, effect, signal } from "@preact/signals-core";
import "@preact/signals";
import { useMemo } from "preact/hooks";
import "../shell.js";
import { data, shell } from "../boot.js";
import { ChangeBadge, CounterState, RateChart } from "../counter/components.js";
import { boundsOf, series, stateAt } from "../counter/state.js";
import { summarize, summarizeUnrecorded } from "../counter/summary.js";
import { number, signed } from "../format.js";
import { t, tn, tp } from "../i18n.js";
import { dataNow } from "../live/freshness.js";
import { subscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { onResize } from "../parts/chart.js";
import { setUpCopyLink } from "../parts/copy.js";
import { setUpCounterDialogs } from "../parts/dialog.js";
import { HistoryCharts } from "../parts/history_chart.js";
import { moveOlderLink, showsNewest } from "../parts/history_pager.js";
import { StatusNote, UpdatingBadge, VerdictBadge } from "../parts/status_note.js";
import { html, Icon, mount, Time } from "../ui.js";

const row = signal(data.row);
const changes = signal(data.changes);
const cells = signal(data.cells);
const width = signal(0);
// The number of characters that fit at the largest font size.
const HERO_MAX = 11;
const state = computed(() => stateAt(row.value, dataNow(), shell));
// Whether the record is older than the change that this operator has just made.
const updating = computed(() => data.changed !== null && row.value.v <= data.changed.version && row.value.value !== data.changed.value);
const latest = computed(() => (updating.value ? { ...row.value, value: data.changed.value } : row.value));
const several = computed(() => row.value.shards > 1);

const Pill = () => updating.value ? html`<${UpdatingBadge} />`
  : html`<span key=${state.value} class="flash"><${CounterState} state=${state.value} extra="pill" /></span>`;

const Summary = () => html`<${StatusNote} final=${updating.value}
  summary=${updating.value ? summarizeUnrecorded(latest.value) : summarize(row.value, state.value, dataNow())} />`;

const Chart = () => width.value > 0 && html`<${RateChart} bars=${series(row.value.rates, dataNow())} width=${width.value} />`;

const versions = ({ first, version }) => (first === version ? number(version) : `${number(first)}–${number(version)}`);

// A recorded change stays the same, so only the new rows of the table are rendered.
const Change = ({ change }) => useMemo(() => drawChange(change), [change.first, several.value]);

function drawChange(change) {
  const note = change.actor ? `${change.actor}: ${change.reason}` : "";
  const by = change.actor ? html`<${Icon} name="user" extra="s" />${change.actor}` : change.node;
  return html`<tr><td class="r mono">${several.value && html`<span class="dim">${change.shard}: </span>`}${versions(change)}</td>
    <td class="pa mono"><${Time} ms=${change.at_ms} format="ms" /></td><td class="pm main"><${ChangeBadge} kind=${change.kind} count=${change.version - change.first + 1} /></td>
    <td class="r ps mono strong">${signed(change.after - change.before)}</td><td class="r mono">${number(change.before)}</td><td class="r pb mono">${number(change.after)}</td>
    <td class="cut mono" title=${change.op_id}>${change.op_id}</td><td class="by" title=${note}><span>${by}</span>${change.reason && html`<small>${change.reason}</small>`}</td></tr>`;
}

const Changes = () => html`<table class="t ph2 changes"><caption class="vh">${t("Changes, newest first")}</caption><thead><tr><th scope="col" class="r">${several.value ? t("Shard: version") : t("Version")}</th><th scope="col">${t("Time")}</th><th scope="col">${t("Operation")}</th><th scope="col" class="r">${t("Amount")}</th><th scope="col" class="r">${tp("value", "From")}</th><th scope="col" class="r">${tp("value", "To")}</th><th scope="col" class="cut">${t("Op id")}</th><th scope="col">${t("Source")}</th></tr></thead>
  <tbody>${changes.value.length === 0 ? html`<tr><td class="pm dim">${t("no changes recorded")}</td><td></td><td></td><td></td><td></td><td></td><td></td><td></td></tr>`
    : changes.value.map((change) => html`<${Change} key=${`${change.shard} ${change.seq} ${change.version}`} change=${change} />`)}</tbody></table>`;

// A gauge of the value between its bounds, if the counter has both.
function BoundsGauge() {
  const { value, minimum, maximum } = latest.value;
  if (minimum === null || maximum === null || maximum <= minimum) return null;
  const part = Math.max(0, Math.min(100, (100 * (value - minimum)) / (maximum - minimum)));
  return html`<svg class="leasebig" data-s=${state.value === "at_bound" ? "wait" : "busy"} role="img" aria-label=${t("{percent} of the range from minimum to maximum", { percent: `${part.toFixed(0)} %` })}><rect width=${`${part.toFixed(1)}%`} height="10" rx="5" /></svg>
    <div class="scale"><span>${number(minimum)}</span><span>${number(maximum)}</span></div>`;
}

function Value() {
  const { value, writes, changes: known } = latest.value;
  document.getElementById("written").textContent = several.value ? tn("{count} change recorded", "{count} changes recorded", known) : tn("written {count} time", "written {count} times", writes);
  document.getElementById("bounds").textContent = boundsOf(row.value, number) || tp("bounds", "none");
  const shown = state.value === "unknown" ? "?" : number(value);
  return html`<div class="pad"><div class="hero"><b class=${shown.length > HERO_MAX ? "num long" : "num"}>${shown}</b>${state.value === "unknown" && html`<span>${t("last known value {value}", { value: number(value) })}</span>`}</div><${BoundsGauge} /></div>`;
}

function Last() {
  const { last, changed } = row.value;
  if (updating.value) return html`<p class="pad dim">${t("The observer has not recorded the last change yet.")}</p>`;
  if (last === null) return html`<p class="pad dim">${t("No change has been recorded.")}</p>`;
  return html`<div class="pad"><dl class="kv"><dt>${t("Operation")}</dt><dd><${ChangeBadge} kind=${last.kind.replace("counter.", "")} count=${last.count} /></dd><dt>${t("Amount")}</dt><dd class="mono">${signed(last.after - last.before)}</dd>
    ${!several.value && html`<dt>${t("Change")}</dt><dd class="mono">${number(last.before)} → ${number(last.after)}</dd>`}<dt>${t("Time")}</dt><dd><${Time} ms=${changed} format="auto" /></dd><dt>${t("Op id")}</dt><dd class="mono">${last.op_id}</dd>
    ${last.node && html`<dt>${t("Node")}</dt><dd class="mono">${last.node}</dd>`}${last.actor && html`<dt>${t("Operator")}</dt><dd>${last.actor}: ${last.reason}</dd>`}</dl></div>`;
}

function Cells() {
  document.getElementById("cells-card").hidden = cells.value.length === 0;
  return html`<table class="t"><caption class="vh">${t("Shards of the counter")}</caption><thead><tr><th scope="col" class="r">${t("Shard")}</th><th scope="col" class="r">${t("Value")}</th><th scope="col" class="r">${t("Writes")}</th></tr></thead>
    <tbody>${cells.value.map((cell) => html`<tr key=${cell.shard}><td class="r mono">${cell.shard}</td><td class="r mono strong">${number(cell.value)}</td><td class="r mono">${number(cell.writes)}</td></tr>`)}</tbody></table>`;
}

mount("pill", Pill);
mount("verdict", () => html`<${VerdictBadge} state=${data.verdict} />`);
mount("sentence", Summary);
if (showsNewest("changes")) mount("changes", Changes);
mount("value", Value);
mount("last", Last);
mount("cells", Cells);
mount("history", () => html`<${HistoryCharts} group="counters" title=${t("History of all counters")} />`);
const chart = document.getElementById("chart");
mount("chart", Chart);
onResize(chart, (size) => { width.value = size; });

setUpCounterDialogs(() => latest.value);
setUpCopyLink(document.getElementById("copy-link"));

effect(() => { document.getElementById("delete-open").hidden = state.value === "deleted"; });
effect(() => { document.title = `${number(latest.value.value)} · ${row.value.name} · Concord`; });

function applyUpdate(rows, agg) {
  if (rows.length) [row.value] = rows;
  if (agg.changes) changes.value = agg.changes;
  moveOlderLink("changes", agg.older_changes);
  if (agg.cells) cells.value = agg.cells;
}

subscribe(new Topic(`counter:${data.key}`, {
  onSnap: (frame) => applyUpdate(frame.rows, frame.agg),
  onDelta: (frame) => applyUpdate(frame.up, frame.agg),
}));
