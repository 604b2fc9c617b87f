// The overview page.
import { computed, signal, effect } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data, shell } from "../boot.js";
import { duration } from "../format.js";
import { t } from "../i18n.js";
import { now } from "../live/clock.js";
import { feedStatus, subscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { FigureGroup, Panel } from "../overview/figures.js";
import { Headline, Problems } from "../overview/problems.js";
import { WorkPanel } from "../overview/work.js";
import { describeBlockEvent, describeEvent, describeTaskEvent } from "../parts/events.js";
import { HistoryCharts } from "../parts/history_chart.js";
import { captionOf, verdictAt } from "../parts/verdict.js";
import { objectUrl, html, Icon, mount, Named, nameOf, Time, VerdictState } from "../ui.js";

const LINES = 9;

const overview = signal(data.overview);
const work = signal(data.work);
const events = signal(data.events);
const skipped = signal(0);
const holding = signal(false);
const hasOnlyTasks = computed(() => !overview.value.has_message_queues && overview.value.task_queue_prefixes.length > 0);

function Work() {
  const { doubt, doubt_last_read_ms: lastReadMs, has_only_blocks: hasOnlyBlocks } = overview.value;
  const inDoubt = hasOnlyBlocks && doubt.count === 0 ? null : { count: doubt.count, lastReadMs };
  return work.value.map((panel) => html`<${WorkPanel} key=${panel.key} panel=${panel} inDoubt=${panel.key === "commits" ? inDoubt : null} />`);
}

function Incidents() {
  const rows = overview.value.incidents;
  if (rows.length === 0) return html`<li class="none">${t("No past incidents.")}</li>`;
  return rows.map((row) => {
    const [label, icon, hue] = shell.labels.health[row.status];
    return html`<li key=${row.id}><span class="st" data-s=${hue}><${Icon} name=${icon} /><span class="vh">${label}</span></span>
      <a href=${`${shell.incidents}${row.id}/`}>${row.title}</a><${Time} ms=${row.started_ms} format="auto" /><span class="lasted">${t("lasted {duration}", { duration: duration(row.duration_ms) })}</span></li>`;
  });
}

function Tile({ verdict }) {
  const recorded = verdictAt(verdict, now.value);
  // A page without updates would not learn of a new violation.
  const isOutdated = recorded === "HOLDS" && feedStatus.value === "stale";
  const state = isOutdated ? "UNPROVEN" : recorded;
  const caption = isOutdated ? t("checked {duration} ago", { duration: duration(now.value - verdict.at) }) : captionOf(verdict, now.value);
  return html`<a class="vt" data-v=${shell.labels.verdicts[state][1]} href=${`${shell.verdicts}${verdict.name}/`} title=${verdict.claim}>
    <header><h2>${verdict.title}</h2><${VerdictState} state=${state} /></header><p>${caption}</p></a>`;
}

function Tiles() {
  const { verdicts, unused_verdicts: unused } = overview.value;
  return verdicts.filter(({ name }) => !unused.includes(name)).map((verdict) => html`<${Tile} key=${verdict.name} verdict=${verdict} />`);
}

function Interventions() {
  const rows = overview.value.interventions;
  if (rows.length === 0) return html`<p class="pad dim">${t("No manual interventions.")}</p>`;
  return html`<table class="t ph2"><thead><tr><th scope="col">${t("Time")}</th><th scope="col">${t("Operator")}</th><th scope="col">${t("Action")}</th><th scope="col">${t("Object")}</th><th scope="col" class="cut">${t("Reason")}</th></tr></thead>
    <tbody>${rows.map((row) => html`<tr key=${row.id}><td class="mono pb"><${Time} ms=${row.at_ms} format="auto" /></td><td class="short" title=${row.actor}>${row.actor}</td>
      <td class="main ps">${row.action}</td><td class="pm short" title=${row.name}>${row.key ? html`<a href=${objectUrl(row.object, row.key)}><${Named} object=${row.object} name=${row.key} /></a>` : row.name}</td><td class="cut pa" title=${row.reason}>${row.reason}</td></tr>`)}</tbody></table>`;
}

// Describe an event in the terms of the feature that the project uses.
function describe(event) {
  const { has_only_blocks: hasOnlyBlocks, task_queue_prefixes: prefixes } = overview.peek();
  if (event.object === "queue" && prefixes.some((prefix) => event.gid.startsWith(prefix))) return describeTaskEvent(event);
  if (event.object !== "transaction") return describeEvent(event);
  const [icon, hue, text] = hasOnlyBlocks ? describeBlockEvent(event) : describeEvent(event);
  if (event.data.seq === undefined) return [icon, hue, text];
  const values = { number: event.data.seq, event: text };
  return [icon, hue, hasOnlyBlocks ? t("database {number}: {event}", values) : t("branch {number}: {event}", values)];
}

function Events() {
  return events.value.slice(-LINES).reverse().map((event) => {
    const [icon, hue, text] = describe(event);
    // The name of a queue event is the queue's key and the event's number.
    const key = event.object === "queue" ? event.gid.replace(/ \S+$/, "") : event.gid;
    return html`<li key=${event.seq} data-s=${hue}><${Time} ms=${event.at} format="ms" /><${Icon} name=${icon} />
      <span><a href=${objectUrl(event.object, key)}><b>${nameOf(event.object, key)}</b></a> ${text}</span></li>`;
  });
}

function snapshot(frame) {
  overview.value = frame.agg;
  if (!holding.value) events.value = frame.ev;
}

function delta(frame) {
  if (frame.agg.verdicts) overview.value = frame.agg;
  if (holding.value || frame.ev.length === 0) return;
  skipped.value = frame.gap;
  events.value = [...events.peek(), ...frame.ev].slice(-LINES);
}

function updateWork(frame) {
  if (frame.agg.work) work.value = frame.agg.work;
}

mount("headline", Headline);
mount("problems", Problems);
mount("incidents", Incidents);
mount("work", Work);
mount("tiles", Tiles);
mount("figures", () => overview.value.figures.map((group) => html`<${FigureGroup} key=${group.page} group=${group} />`));
mount("panels", () => overview.value.panels.map((panel) => html`<${Panel} key=${panel.key} panel=${panel} />`));
mount("charts", () => html`<${HistoryCharts} compact hasOnlyTasks=${hasOnlyTasks.value} />`);
mount("interventions", Interventions);
mount("events", Events);

const hold = document.getElementById("hold");
hold.addEventListener("click", () => { holding.value = !holding.value; });
effect(() => {
  hold.setAttribute("aria-pressed", String(holding.value));
  document.getElementById("event-rate").textContent = holding.value ? t("paused") : skipped.value > 0 ? t("sampled") : "";
});
subscribe(new Topic("overview", { onSnap: snapshot, onDelta: delta }));
subscribe(new Topic("work", { onSnap: updateWork, onDelta: updateWork }));
