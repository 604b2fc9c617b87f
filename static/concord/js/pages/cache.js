// The detail page of a cache.
import { computed, signal } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data, shell } from "../boot.js";
import { CacheState, ifFresh, Stat, stateNow } from "../cache/components.js";
import { BOUND, hitShare, LAG, most, readRate, readsOf, recent, STALE } from "../cache/state.js";
import { percent, summarize } from "../cache/summary.js";
import { duration, figure, number, span, micros } from "../format.js";
import { t, tn } from "../i18n.js";
import { dataNow, dataStale } from "../live/freshness.js";
import { subscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { setUpCopyLink } from "../parts/copy.js";
import { setUpDialog, setUpInvalidateDialog, setUpMigrateDialog } from "../parts/dialog.js";
import { HistoryCharts } from "../parts/history_chart.js";
import { setUpReveal } from "../parts/reveal.js";
import { StatusNote } from "../parts/status_note.js";
import { Fragment, html, mount, Time } from "../ui.js";

const row = signal(data.row);
const processes = signal(data.processes);
const state = computed(() => stateNow(row.value));

const Pill = () => html`<span key=${state.value} class="flash"><${CacheState} state=${state.value} extra="pill" /></span>`;

const Summary = () => html`<${StatusNote} summary=${summarize(row.value, state.value, dataNow())} />`;

// While the cache's Redis does not respond, no report arrives, which must not look like no reads.
const ifKnown = (text) => (state.value === "unknown" ? "–" : ifFresh(text));

function Stats() {
  const { buckets, max_staleness: allowed, copies, above } = row.value;
  const some = recent(row.value, shell);
  return html`<${Fragment}>
    <${Stat} label=${t("Local hit rate")} value=${ifKnown(percent(hitShare(some), ""))} unit="%" note=${tn("{count} local copy", "{count} local copies", copies)} />
    <${Stat} label=${t("Reads")} value=${ifKnown(figure(readRate(some)))} unit=${t("/s")} note=${t("last 30 s")} spark=${buckets.map(readsOf)} />
    <${Stat} label=${t("Observed staleness")} value=${ifKnown(micros(most(buckets, STALE)))} note=${t("highest in 5 min; {limit} allowed", { limit: span(allowed) })} />
    <${Stat} label=${t("Invalidation lag")} value=${ifKnown(micros(most(buckets, LAG)))} note=${t("highest in 5 min")} />
    <${Stat} label=${t("Staleness violations")} value=${number(above)} note=${t("highest reported bound {bound}", { bound: ifKnown(micros(most(buckets, BOUND))) })} /><//>`;
}

const NUMBER_COLUMNS = [t("Local hits"), t("Redis reads"), t("Local copies"), t("Size"), t("Observed staleness"), t("Last report")];

const Processes = () => (processes.value.length === 0 ? html`<p class="pad dim">${t("No process has reported recently.")}</p>`
  : html`<table class="t ph2"><caption class="vh">${t("Processes that read the cache")}</caption>
  <thead><tr><th scope="col" class="cut">${t("Process")}</th>${NUMBER_COLUMNS.map((label) => html`<th scope="col" class="r">${label}</th>`)}</tr></thead>
  <tbody>${processes.value.map((each) => html`<tr key=${each.name}><td class="cut pm mono" title=${each.name}>${each.name}</td>
    <td class="r mono ps"><span class="ponly">${t("Local hits")} </span>${number(each.hits)}</td><td class="r mono">${number(each.fetched)}</td>
    <td class="r mono pa"><span class="ponly">${t("Local copies")} </span>${number(each.copies)}</td><td class="r mono">${number(each.bytes / 1024)} KB</td>
    <td class="r mono">${micros(each.stale_us)}</td><td class="r mono pb"><${Time} ms=${each.at_ms} format="auto" /></td></tr>`)}</tbody></table>`);

const BALANCE = [["database", t("In the database")], ["journal", t("In the journal")], ["dead", t("Rejected by the database")]];

// The balance of a write-back cache. Every acknowledged write must be in one of these places.
function Journal() {
  const { journal } = row.value;
  if (state.value === "unknown" || dataStale.value) return html`<p class="dim">${t("The journal cannot be counted right now.")}</p>`;
  const lines = BALANCE.filter(([word]) => journal[word] || word !== "dead");
  return html`<dl class="sheet">${lines.map(([word, text]) => html`<div><dt>${text}</dt><dd>${number(journal[word])}</dd></div>`)}
    <div class="sum"><dt>${t("Acknowledged")}</dt><dd>${number(journal.acknowledged)}</dd></div>
    <div class=${`sum ${journal.missing ? "off" : ""}`.trim()}><dt>${journal.missing < 0 ? t("Surplus") : t("Missing")}</dt><dd>${number(Math.abs(journal.missing))}</dd></div></dl>
    ${journal.journal > 0 && html`<p class="dim">${t("The oldest write has been waiting for {age}.", { age: duration(journal.oldest_s * 1000) })}</p>`}
    ${journal.oldest_s * 1000 > shell.unflushed_ms && html`<p class="wait">${t("The writes are not being flushed. Check that {command} is running.", { command: html`<span class="mono">manage.py concord run</span>` })}</p>`}`;
}

mount("pill", Pill);
mount("sentence", Summary);
mount("stats", Stats);
mount("history", () => html`<${HistoryCharts} group="caches" object=${data.key} />`);
mount("processes", Processes);
setUpInvalidateDialog();
if (document.getElementById("migrate-open")) {
  setUpMigrateDialog();
  setUpDialog("drain");
}
if (row.peek().journal) {
  mount("journal", Journal);
  setUpDialog("flush");
}
setUpReveal();
setUpCopyLink(document.getElementById("copy-link"));

function applyUpdate(rows, agg) {
  if (rows.length) [row.value] = rows;
  if (agg.processes) processes.value = agg.processes;
}
subscribe(new Topic(`cache:${data.key}`, {
  onSnap: (frame) => applyUpdate(frame.rows, frame.agg),
  onDelta: (frame) => applyUpdate(frame.up, frame.agg),
}));
