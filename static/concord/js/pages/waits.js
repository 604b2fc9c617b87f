// The page of the wait-for graph.
import { computed, signal } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data } from "../boot.js";
import { duration, number, span } from "../format.js";
import { t, tn } from "../i18n.js";
import { now } from "../live/clock.js";
import { dataNow } from "../live/freshness.js";
import { subscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { onResize } from "../parts/chart.js";
import { Command } from "../parts/copy.js";
import { StatusNote } from "../parts/status_note.js";
import { BOX, contextName, layout, shorten, stuckOnly } from "../waits/layout.js";
import { html, Icon, keyName, lockUrl, mount, Time } from "../ui.js";

const ROWS = 100, OWNER = 20, CONTEXT = 26;
const RULES = { youngest: t("youngest") };

const graph = signal(data.waits);
const scope = signal(null); // "stuck" or "all"; null shows the deadlocks, if there are any
const width = signal(0);
let held = false;
let latest = null;

const shown = computed(() => scope.value ?? (graph.value.cycles.length > 0 ? "stuck" : "all"));
const drawn = computed(() => layout(shown.value === "stuck" ? stuckOnly(graph.value) : graph.value));
const waited = (since) => (since === null ? "" : duration(dataNow() - since));
const cycleEdges = (cycle) => cycle.map((i) => graph.value.edges[i]);

// Return [icon, hue, headline, explanation]. Mirrors `dashboard/wait_graph/views.py`.
function summarize({ cycles, total, locks, behind, sessions = [] }) {
  if (sessions.length > 0 && cycles.length === 0) return ["glass", "busy", t("Statements are waiting for a lock in a database."), ""];
  if (total === 0) return ["ok", "ok", t("No owner is waiting for a lock."), ""];
  if (cycles.length === 0) {
    const values = { locks: tn("{count} lock", "{count} locks", locks) };
    return ["glass", "busy", tn("{count} wait on {locks}; no cycle.", "{count} waits on {locks}; no cycle.", total, values), ""];
  }
  const lead = [
    cycles[0].length === 1 ? t("Deadlock: an owner is waiting for itself.") : t("Deadlock: {count} owners are waiting for each other.", { count: cycles[0].length }),
    cycles.length > 1 && tn("There is {count} more cycle.", "There are {count} more cycles.", cycles.length - 1),
  ];
  const sub = [
    t("The deadlock ends when a wait times out, a lease expires or an operator intervenes."),
    behind.length > 0 && tn("{count} more is blocked by it.", "{count} more are blocked by it.", behind.length),
  ];
  return ["cycle", "bad", lead.filter(Boolean).join(" "), sub.filter(Boolean).join(" ")];
}

const UNREAD = ["unknown", "unknown", t("The current state is unknown."), ""];
const Summary = () => html`<${StatusNote} summary=${data.failed && graph.value === data.waits ? UNREAD : summarize(graph.value)} />`;

function BlockingSession({ session }) {
  const title = t("Database {name}", { name: session.database });
  return html`<li class="problem" data-s=${session.is_problem ? "wait" : "idle"}>
    <${Icon} name="glass" />
    <div class="what">
      <header>
        <h2>${title}</h2>
        <span class="mono">${session.tables.join(", ")}</span>
        <time datetime=${new Date(session.since).toISOString()}>${t("for {duration}", { duration: duration(now.value - session.since) })}</time>
      </header>
      <p>${session.description}</p>
    </div>
    <div class="fix">
      <p>${t("If that transaction is abandoned, run:")}</p>
      <${Command} text=${session.command} />
    </div>
  </li>`;
}

const BlockingSessions = () => graph.value.sessions
  .map((session) => html`<${BlockingSession} key=${`${session.database} ${session.name}`} session=${session} />`);

const Button = ({ name, children }) => html`<button type="button" aria-pressed=${String(shown.value === name)} onClick=${() => { scope.value = name; }}>${children}</button>`;

function Scope() {
  const spot = document.getElementById("scope");
  spot.hidden = graph.value.cycles.length === 0;
  return html`<${Button} name="stuck">${t("Cycles")}<//><${Button} name="all">${t("All {count}", { count: number(graph.value.total) })}<//>`;
}

// Return how many characters of a context fit next to its wait time.
const fitting = (since) => Math.min(CONTEXT, Math.floor((BOX.width - 30) / 6.4 - since.length));

function Node({ box }) {
  const since = waited(box.since);
  const values = { owner: box.owner, context: box.id, lock: box.key && keyName(box.key) };
  const title = box.key === null ? t("{owner} ({context})", values) : t("{owner} ({context}) waits for {lock}", values);
  const inside = html`<rect x=${box.x} y=${box.y} width=${BOX.width} height=${BOX.height} rx="6" /><title>${title}</title>
    <text class="t1" x=${box.x + 12} y=${box.y + 18}>${shorten(box.owner, OWNER)}</text>
    <text class="mono" x=${box.x + 12} y=${box.y + 34}>${shorten(contextName(box.id), fitting(since))}</text>
    <text x=${box.x + BOX.width - 12} y=${box.y + 34} text-anchor="end">${since}</text>`;
  const cls = `node ${box.hue}`.trim();
  return box.key === null ? html`<g class=${cls}>${inside}</g>` : html`<a class=${cls} href=${lockUrl(box.key)}>${inside}</a>`;
}

function Edge({ edge }) {
  const cyc = edge.number !== null;
  return html`<path class=${`edge ${cyc ? "cyc" : ""} ${edge.any ? "any" : ""}`} d=${edge.d} marker-end=${`url(#${cyc ? "gb" : "ga"})`} />`;
}

function Label({ edge }) {
  const [x, y] = edge.label;
  if (edge.number === null) return html`<text class="el mono" x=${x} y=${y + 3.5} text-anchor="middle">${edge.text}</text>`;
  return html`<g><circle class="n" cx=${x} cy=${y} r="8" /><text class="nt" x=${x} y=${y + 3.6} text-anchor="middle">${edge.number}</text>
    <text class="el mono em" x=${x + 14} y=${y + 3.6}>${edge.text}</text></g>`;
}

function Graph() {
  const picture = drawn.value;
  if (picture.boxes.length === 0) return html`<div class="empty"><h3>${t("No waits for Concord's locks")}</h3><p>${t("New waits appear here automatically.")}</p></div>`;
  const view = Math.max(picture.width, width.value);
  const left = (view - picture.width) / 2;
  return html`<div class="gwrap" tabindex="0" role="region" aria-label=${t("Wait-for graph. The table below has the same content")}>
    <svg class="graph" width=${view} height=${picture.height} viewBox=${`${-left} 0 ${view} ${picture.height}`} role="group" aria-label=${t("Owners: {owners}. Cycles: {cycles}", { owners: picture.boxes.length, cycles: graph.value.cycles.length })}>
      <defs><marker id="ga" viewBox="0 0 8 8" refX="7" refY="4" markerWidth="8" markerHeight="8" orient="auto"><path class="hd" d="M0 .8 7.5 4 0 7.2Z" /></marker>
        <marker id="gb" viewBox="0 0 8 8" refX="6.5" refY="4" markerWidth="6" markerHeight="6" orient="auto"><path class="hd cyc" d="M0 .8 7.5 4 0 7.2Z" /></marker></defs>
      ${picture.edges.map((edge) => html`<${Edge} key=${edge.key} edge=${edge} />`)}
      ${picture.boxes.map((box) => html`<${Node} key=${box.id} box=${box} />`)}
      ${picture.edges.map((edge) => html`<${Label} key=${edge.key} edge=${edge} />`)}
    </svg></div>${picture.left > 0 && html`<footer><span>${tn("{count} more is listed in the table", "{count} more are listed in the table", picture.left)}</span></footer>`}`;
}

const Cycle = ({ cycle }) => {
  const edges = cycleEdges(cycle);
  return html`<section class="card"><header><h2>${t("Deadlock cycle")}</h2><div class="r">${tn("{count} wait", "{count} waits", edges.length)}</div></header>
    <ol class="queue">${edges.map((edge, i) => html`<li key=${edge.key}><span class="pos bad">${i + 1}</span>
      <span class="who" title=${`${edge.waiter} → ${edge.holder}`}>${shorten(edge.waiter_owner, 14)} <span class="dim">→</span> ${shorten(edge.holder_owner, 14)}</span><span class="mid num">${waited(edge.since)}</span>
      <span class="why">${t("waits for {lock}", { lock: html`<a class="mono strong" href=${lockUrl(edge.key)}>${edge.name}</a>` })}${edge.token && html` <span class="nowrap">${t("token {token}", { token: `…${edge.token.slice(-7)}` })}</span>`}</span></li>`)}</ol></section>`;
};

function Behind() {
  const stuck = new Set(graph.value.behind);
  const edges = graph.value.edges.filter((edge) => stuck.has(edge.waiter));
  const seen = new Map(edges.map((edge) => [edge.waiter, edge]));
  if (seen.size === 0) return null;
  return html`<section class="card"><header><h2>${t("Blocked by the deadlock")}</h2><div class="r num">${number(stuck.size)}</div></header>
    <ul class="queue">${[...seen.values()].slice(0, ROWS).map((edge) => html`<li key=${edge.waiter}><span><${Icon} name="glass" extra="s" /></span>
      <span class="who" title=${edge.waiter}>${edge.waiter_owner}<small>${edge.name}</small></span><span class="mid num">${waited(edge.since)}</span></li>`)}</ul></section>`;
}

const Cycles = () => graph.value.cycles.length === 0
  ? html`<section class="card"><header><h2>${t("Cycles")}</h2><div class="r num">0</div></header><p class="pad dim">${t("The graph has no cycles.")}</p></section>`
  : html`${graph.value.cycles.map((cycle) => html`<${Cycle} key=${cycle.join()} cycle=${cycle} />`)}<${Behind} />`;

function Edges() {
  const { edges, total } = graph.value;
  document.getElementById("wait-count").textContent = number(total);
  const rest = total - Math.min(edges.length, ROWS);
  return html`<table class="t ph2 waits"><caption class="vh">${t("Waits, cycles first, then the longest")}</caption><thead><tr><th scope="col">${t("Waiter")}</th><th scope="col">${t("Holder")}</th><th scope="col" class="cut">${t("Lock")}</th><th scope="col" class="r">${t("Wait time")}</th></tr></thead>
    <tbody>${edges.length === 0 ? html`<tr><td class="pm dim">${t("no waits")}</td><td></td><td></td><td></td></tr>` : edges.slice(0, ROWS).map((edge) => html`<tr key=${`${edge.waiter}\n${edge.holder}\n${edge.key}`}>
      <td class="pm main mono mid" title=${`${edge.waiter_owner}, ${edge.waiter}`}>${edge.waiter_owner}</td><td class="pa mono mid" title=${`${edge.holder_owner}, ${edge.holder}`}>${edge.any_of ? t("{owner} or another holder", { owner: edge.holder_owner }) : edge.holder_owner}</td>
      <td class="cut ps"><a class="mono" href=${lockUrl(edge.key)}>${edge.name}</a></td><td class="r pb mono">${waited(edge.since)}</td></tr>`)}</tbody></table>
    ${rest > 0 && html`<div class="tf"><span>${t("and {count} more", { count: number(rest) })}</span></div>`}`;
}

function Deadlocks() {
  const rows = graph.value.deadlocks;
  document.getElementById("deadlock-count").textContent = t("{count} detected recently", { count: rows.length });
  return html`<table class="t ph2 waits"><caption class="vh">${t("Detected deadlocks, newest first")}</caption><thead><tr><th scope="col">${t("Detected")}</th><th scope="col">${t("Cycle")}</th><th scope="col" class="cut">${t("Locks")}</th><th scope="col">${t("Victim")}</th><th scope="col">${t("Rule")}</th><th scope="col" class="r">${t("Duration")}</th></tr></thead>
    <tbody>${rows.length === 0 ? html`<tr><td class="pm dim">${t("none among locks")}</td><td></td><td></td><td></td><td></td><td></td></tr>` : rows.map((row) => html`<tr key=${`${row.at}${row.victim}`}>
      <td class="pa mono"><${Time} ms=${row.at} format="auto" /></td><td class="pm main mono" title=${row.contexts.join(" → ")}>${row.owners.join(" → ")}</td>
      <td class="cut mono">${row.keys.map(keyName).join(", ")}</td><td class="ps mono" title=${row.victim}>${row.victim_owner}</td><td>${RULES[row.rule] ?? row.rule}</td>
      <td class="r pb mono">${row.lasted === null ? "" : span(row.lasted)}</td></tr>`)}</tbody></table>`;
}

mount("sentence", Summary);
mount("sessions", BlockingSessions);
mount("scope", Scope);
mount("graph", Graph);
mount("cycles", Cycles);
mount("edges", Edges);
mount("deadlocks", Deadlocks);
onResize(document.getElementById("graph"), (size) => { width.value = size; });

document.getElementById("hold").addEventListener("click", (event) => {
  held = !held;
  event.currentTarget.setAttribute("aria-pressed", String(held));
  event.currentTarget.querySelector("span").textContent = held ? t("Resume updates") : t("Pause updates");
  if (!held && latest !== null) graph.value = latest;
});

function applyUpdate(frame) {
  if (!frame.agg.edges) return;
  latest = frame.agg;
  if (!held) graph.value = latest;
}
subscribe(new Topic("waits", { onSnap: applyUpdate, onDelta: applyUpdate }));
