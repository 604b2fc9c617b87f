// The page that shows the running processes and the Celery queues.
import { effect, signal } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data, shell } from "../boot.js";
import { duration, number, rate, span } from "../format.js";
import { t, tn } from "../i18n.js";
import { now } from "../live/clock.js";
import { feedStatus, subscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { transactionUrl, html, Icon, mount, tail } from "../ui.js";

const snapshot = signal(data.workers);

// Without updates, the workers' status is unknown. Updates arrive every second, or later if the
// broker hangs.
const LATE_MS = 25_000;
const isStale = () => feedStatus.value === "stale" || now.value - snapshot.value.at > LATE_MS;

function State({ words, state }) {
  const [label, icon, hue, ended] = words[isStale() ? "unknown" : state] ?? [t("Unknown"), "unknown", "unknown"];
  return html`<span class=${ended ? "st end" : "st"} data-s=${hue}><${Icon} name=${icon} />${label}</span>`;
}

function Summary() {
  const { icon, hue, text, more } = isStale() ? { icon: "unknown", hue: "unknown", text: t("The status of the workers is unknown, because this page is not receiving updates.") } : snapshot.value.lead;
  return html`<div class="note" data-s=${hue}><${Icon} name=${icon} /><div><p class="lead">${text}</p>${more && html`<p class="sub">${more}</p>`}</div></div>`;
}

// Shorten the names of Concord's own tasks, such as `coordination.branch.prepare`.
const taskName = (task) => task.replace(/^coordination\.(branch\.)?/, "");

function Jobs({ row }) {
  const [first, ...rest] = row.jobs;
  if (first === undefined) return shell.labels.duties[row.kind] ?? null;
  const more = row.busy - 1, silent = row.state === "silent";
  const all = [first, ...rest].map((job) => `${job.task} ${job.gid} ${span(job.ms)}`).join("\n");
  return html`<span title=${all}><span class="dim">${silent ? t("last task, {duration}", { duration: span(first.ms) }) : span(first.ms)}</span> ${taskName(first.task)}${first.gid && html` <a class="link mono" href=${transactionUrl(first.gid)}>${tail(first.gid)}</a>`}${more > 0 && html` <span class="dim">${tn("and {count} more", "and {count} more", more)}</span>`}</span>`;
}

// Hide the numbers of a silent or stopped worker, because its last report is outdated.
const figures = (row) => row.slots > 0 && !["silent", "stopped"].includes(row.state) && !isStale();
// A phone has room for one `pb` cell: a worker's load, or the queues of any other process.
const Worker = ({ row }) => html`<tr data-id=${row.id}><td class="pm main mono short" title=${row.id}>${row.called}</td>
  <td class="ps"><${State} words=${shell.labels.workers} state=${row.state} /><object-health class="badge" data-process=${row.kind} /></td><td class="cut pa"><${Jobs} row=${row} /></td>
  <td class=${row.slots ? "mono mid short" : "mono mid short pb"} title=${row.queues.join(", ")}>${row.queues.join(", ")}</td>
  <td class=${row.slots ? "r mono pb" : "r mono"}>${figures(row) && t("{busy} of {slots}", { busy: number(row.busy), slots: number(row.slots) })}</td><td class="r mono">${figures(row) && rate(row.rate)}</td>
  <td class="mono short" title=${row.host}>${row.host}:${row.pid}</td><td class="r mono">${duration(row.heard - row.up)}</td><td class="r mono">${t("{duration} ago", { duration: duration(now.value - row.heard) })}</td></tr>`;

function Workers() {
  const { rows, left } = snapshot.value;
  const silent = rows.filter((row) => row.state === "silent").length;
  document.getElementById("worker-count").textContent = silent ? tn("{count} silent process", "{count} silent processes", silent) : "";
  return html`<table class="t ph2 workers"><caption class="vh">${t("Processes, missing workers first")}</caption><thead><tr><th scope="col">${t("Name")}</th><th scope="col">${t("State")}</th><th scope="col" class="cut">${t("Current work")}</th><th scope="col">${t("Queues")}</th><th scope="col" class="r">${t("Running")}</th><th scope="col" class="r">${t("Tasks per s")}</th><th scope="col">${t("Process")}</th><th scope="col" class="r">${t("Uptime")}</th><th scope="col" class="r">${t("Last heartbeat")}</th></tr></thead>
    <tbody>${rows.length === 0 ? html`<tr><td class="pm dim" colspan="9">${t("no heartbeats received")}</td></tr>` : rows.map((row) => html`<${Worker} key=${`${row.id} ${row.state === "stopped"}`} row=${row} />`)}</tbody></table>
    ${left > 0 && html`<div class="tf"><span>${tn("and {count} more", "and {count} more", left)}</span></div>`}`;
}

const Consumers = ({ row }) => html`${row.takers.join(", ")}${row.silent.length > 0 && html`${row.takers.length > 0 && "; "}<span class="dim">${t("silent: {names}", { names: row.silent.join(", ") })}</span>`}
  ${row.state === "left" && html`<span class="dim">${t("shut down: {names}", { names: row.stopped.join(", ") })}</span>`}`;

const Queues = () => html`<table class="t ph2"><caption class="vh">${t("Celery queues, those without a worker first")}</caption><thead><tr><th scope="col">${t("Queue")}</th><th scope="col">${t("State")}</th><th scope="col" class="r">${t("Waiting")}</th><th scope="col" class="r">${t("Longest wait")}</th><th scope="col" class="cut">${t("Workers")}</th></tr></thead>
  <tbody>${snapshot.value.queues.map((row) => html`<tr key=${row.name}><td class="pm main mono short" title=${row.name}>${row.name}</td><td class="ps"><${State} words=${shell.labels.taken} state=${row.state} /><object-health class="badge" data-celery_queue=${row.name} data-system="broker" /></td>
    <td class=${`r mono pb ${row.waiting ? "" : "z"}`.trim()}>${row.waiting === null ? "–" : number(row.waiting)}${row.is_capped && "+"}<span class="ponly"> ${t("waiting")}${row.oldest_ms !== null && `, ${span(row.oldest_ms)}`}</span></td>
    <td class=${row.oldest_ms === null ? "r mono z" : "r mono"}>${row.oldest_ms === null ? "–" : span(row.oldest_ms)}</td><td class="cut pa mono"><${Consumers} row=${row} /></td></tr>`)}</tbody></table>
  ${snapshot.value.unreadable.length > 0 && html`<p class="pad bad">${t("These databases cannot be read, so their tasks are left out: {aliases}.", { aliases: snapshot.value.unreadable.join(", ") })}</p>`}`;

mount("sentence", Summary);
mount("workers", Workers);
mount("queues", Queues);
effect(() => { document.getElementById("celery").hidden = snapshot.value.queues.length === 0; });

function applyUpdate(frame) {
  if (frame.agg.lead) snapshot.value = frame.agg;
}
subscribe(new Topic("workers", { onSnap: applyUpdate, onDelta: applyUpdate }));
