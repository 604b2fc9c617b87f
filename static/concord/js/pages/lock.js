// The detail page of a lock.
import { computed, effect, signal } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data, shell } from "../boot.js";
import { duration, number, span } from "../format.js";
import { t, tn } from "../i18n.js";
import { dataNow, dataStale } from "../live/freshness.js";
import { subscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { endOf, statusOf, layout, merged, tokenTail } from "../lock/lanes.js";
import { Lease, LockState, MODES, share, stateNow } from "../lock/components.js";
import { stateAt } from "../lock/state.js";
import { Lanes } from "../lock/timeline.js";
import { summarize, UNRECORDED_RELEASE } from "../lock/summary.js";
import { onResize } from "../parts/chart.js";
import { setUpCopyLink } from "../parts/copy.js";
import { setUpHoldersDialog } from "../parts/dialog.js";
import { moveOlderLink, showsNewest } from "../parts/history_pager.js";
import { setUpReveal } from "../parts/reveal.js";
import { StatusNote, UpdatingBadge, VerdictBadge } from "../parts/status_note.js";
import { html, Icon, mount, Time } from "../ui.js";

const WINDOWS = [[t("Latest"), null], [t("2 min"), 120_000], [t("1 h"), 3_600_000]];
const NARROWEST = 420;

const recorded = signal(data.row);
// The holders that this operator has force-released, while the record still lists them.
const released = computed(() => recorded.value.holders.filter((holder) => data.released.tokens.includes(holder.token)));
const updating = computed(() => released.value.length > 0);
const row = computed(() => {
  const holders = recorded.value.holders.filter((holder) => !released.value.includes(holder));
  return updating.value ? { ...recorded.value, holders, holding: holders.length } : recorded.value;
});
const past = signal(data.grants);
const refusals = signal(data.refusals);
const windowMs = signal(WINDOWS[0][1]);
const width = signal(0);
const state = computed(() => stateNow(row.value));
const grants = computed(() => merged(recorded.value, past.value).map((grant) => (
  data.released.tokens.includes(grant.token) && !grant.how ? { ...grant, ended: data.released.at, how: "forced" } : grant)));
const hasNoHolder = computed(() => row.value.holding === 0);

const Pill = () => updating.value ? html`<${UpdatingBadge} />`
  : html`<span key=${state.value} class="flash"><${LockState} row=${row.value} state=${state.value} extra="pill" /></span>`;

const Summary = () => html`<${StatusNote} final=${updating.value}
  summary=${updating.value ? UNRECORDED_RELEASE : summarize(row.value, stateAt(row.value, dataNow(), shell), dataNow())} />`;

const Window = () => html`<span class="seg">${WINDOWS.map(([text, ms]) => html`<button type="button" aria-pressed=${String(windowMs.value === ms)} onClick=${() => { windowMs.value = ms; }}>${text}</button>`)}</span>`;

const Legend = () => html`<span class="lg hide">${[["busy", t("held")], ["wait", t("waiting or lost")], ["idle", t("released")]].map(([hue, text]) => html`<span><svg viewBox="0 0 18 10" class="sw grants"><rect class=${`bar ${hue}`} width="18" height="9" rx="2" /></svg>${text}</span>`)}</span>`;

// Under heavy load, the observer records only a sample of the grants that were released at once.
function Omitted() {
  const count = past.value.reduce((sum, grant) => sum + grant.omitted, 0);
  return count > 0 && html`<p class="pad dim">${tn("This is a sample: {count} more grant was released in this period and is not shown.", "This is a sample: {count} more grants were released in this period and are not shown.", count)}</p>`;
}

function LanesCard() {
  const head = html`<header><h2>${t("Holders by token")}</h2><div class="r"><${Legend} /><${Window} /></div></header>`;
  if (width.value === 0) return html`${head}<div class="timeline-space"></div>`;
  const side = innerWidth <= 640 ? 108 : 148;
  const picture = layout({
    row: row.value, grants: grants.value, refusals: refusals.value, now: dataNow(),
    windowMs: windowMs.value, width: Math.max(NARROWEST, width.value - side),
  });
  const more = picture.more > 0 && html`<footer><span>${tn("{count} more is listed in the table", "{count} more are listed in the table", picture.more)}</span></footer>`;
  if (picture.lanes.length === 0) return html`${head}<p class="pad dim">${t("The lock had no holders or waiters in this period.")}</p>`;
  return html`${head}<${Lanes} picture=${picture} name=${row.value.name} /><${Omitted} />${more}`;
}

function Grant({ grant }) {
  const how = statusOf(grant, dataNow());
  const [label, icon, hue] = shell.labels.grants[how] ?? shell.labels.grants.released;
  const end = endOf(grant, dataNow());
  const note = grant.actor ? `${grant.actor}: ${grant.reason}` : "";
  return html`<tr><td class="why pm mono main">${grant.owner}${note && html`<small>${note}</small>`}</td><td class="pa mono">${grant.token}</td>
    <td class="mono"><${Time} ms=${grant.granted} format="ms" /></td><td class="mono">${end === null || how === "unseen" ? html`<span class="dim">–</span>` : html`<${Time} ms=${end} format="ms" />`}</td>
    <td class="r pb mono">${how === "unseen" ? "–" : span(Math.max(0, (end ?? dataNow()) - grant.granted))}</td><td class="r mono">${grant.waited === null ? "" : span(grant.waited)}</td>
    <td class="ps"><span class="st" data-s=${hue}><${Icon} name=${icon} />${label}</span></td></tr>`;
}

const Grants = () => html`<table class="t ph2 grants"><caption class="vh">${t("Grants, newest first")}</caption><thead><tr><th scope="col">${t("Owner")}</th><th scope="col">${t("Token")}</th><th scope="col">${t("Granted")}</th><th scope="col">${t("Ended")}</th><th scope="col" class="r">${t("Hold time")}</th><th scope="col" class="r">${t("Wait time")}</th><th scope="col">${t("Status")}</th></tr></thead>
  <tbody>${grants.value.length === 0 ? html`<tr><td class="pm dim">${t("none yet")}</td><td></td><td></td><td></td><td></td><td></td><td></td></tr>`
    : grants.value.slice(0, data.grant_rows).map((grant) => html`<${Grant} key=${grant.token} grant=${grant} />`)}</tbody></table><${Omitted} />`;

function Remaining({ left, lease }) {
  if (left <= 0) return html`<b class="num">0</b><span>${t("s left: the lease expired {duration} ago", { duration: duration(-left) })}</span>`;
  return html`<b class="num">${left < 100_000 ? (left / 1000).toFixed(1) : number(left / 1000)}</b><span>${t("s of {seconds} s lease left", { seconds: number(lease / 1000) })}</span>`;
}

function Countdown({ holder }) {
  if (state.value === "unknown" || dataStale.value) {
    return html`<div class="pad"><div class="hero"><b>?</b><span>${t("remaining lease unknown")}</span></div>
      <svg class="leasebig" data-s="unknown" aria-hidden="true"></svg></div>`;
  }
  const left = holder.until_ms - dataNow();
  const lease = holder.lease_ms ?? left;
  const until = { time: html`<${Time} ms=${holder.until_ms} />` };
  const renewed = !holder.renewed_ms ? t("not renewed yet")
    : tn("renewed {duration} ago, {count} time", "renewed {duration} ago, {count} times", holder.renewals, { duration: duration(dataNow() - holder.renewed_ms) });
  return html`<div class="pad"><div class="hero"><${Remaining} left=${left} lease=${lease} /></div>
    <svg class="leasebig" data-s=${state.value === "ending" ? "wait" : "busy"} role="img" aria-label=${t("{duration} of lease left", { duration: duration(left) })}><rect width=${`${share(left, lease).toFixed(1)}%`} height="10" rx="5" /></svg>
    <div class="scale"><span>${left > 0 ? t("expires at {time}", until) : t("expired at {time}", until)}</span><span>${renewed}</span></div></div>`;
}

function Details({ holder }) {
  const time = html`<${Time} ms=${holder.since_ms} format="ms" />`;
  const acquired = holder.waited_ms === null ? time : t("{time}, waited {duration}", { time, duration: span(Math.max(0, holder.waited_ms)) });
  const revoked = holder.revoked_ms && t("{reason}; renewed until {time}", { reason: holder.revoke_reason || t("no reason given"), time: html`<${Time} ms=${holder.revoked_ms} />` });
  return html`<div class="pad"><dl class="kv holder"><dt>${t("Owner")}</dt><dd class="mono">${holder.owner}</dd><dt>${t("Token")}</dt><dd class="mono">${holder.token}</dd>
    <dt>${t("Acquired")}</dt><dd>${acquired}</dd>
    ${holder.context && html`<dt>${t("Context")}</dt><dd class="mono">${holder.context}</dd>`}
    ${holder.node && html`<dt>${t("Node")}</dt><dd class="mono">${holder.node}</dd>`}
    ${holder.timeouts && html`<dt>${t("Timed-out waiters")}</dt><dd>${number(holder.timeouts.count)}</dd>`}
    ${revoked && html`<dt>${t("Release requested")}</dt><dd>${revoked}</dd>`}
    ${Object.entries(holder.metadata ?? {}).map(([name, value]) => html`<dt>${name}</dt><dd class="mono">${typeof value === "string" ? value : JSON.stringify(value)}</dd>`)}</dl></div>`;
}

const HolderItem = ({ holder }) => html`<li key=${holder.id}><span><${Icon} name=${holder.state === "handed" ? "arrow" : "lock"} extra="s" /></span>
  <span class="who" title=${holder.owner}>${holder.owner}<small>${holder.token && tokenTail(holder.token)}</small></span>
  <${Lease} until=${holder.until_ms} lease=${holder.lease_ms} state=${state.value === "unknown" ? "unknown" : "held"} holding=${1} /></li>`;

function Holder() {
  const { holders, holding } = row.value;
  document.getElementById("holder-title").textContent = holding > 1 ? tn("{count} holder", "{count} holders", holding) : t("Holder");
  if (holders.length === 0) return html`<p class="pad dim">${updating.value ? t("The next holder is not known yet.") : t("The lock has no holder.")}</p>`;
  if (holders.length > 1) return html`<ul class="queue">${holders.slice(0, data.queue_rows).map((holder) => html`<${HolderItem} key=${holder.id} holder=${holder} />`)}</ul>`;
  return html`<${Countdown} holder=${holders[0]} /><${Details} holder=${holders[0]} />`;
}

function Queue() {
  const { waiters, waiting } = row.value;
  const rest = waiting - Math.min(waiting, data.queue_rows);
  document.getElementById("queue-count").textContent = waiting ? t("{count}, first in, first out", { count: number(waiting) }) : "";
  if (waiting === 0) return html`<p class="pad dim">${t("No owner is waiting.")}</p>`;
  return html`<ol class="queue">${waiters.slice(0, data.queue_rows).map((waiter, i) => html`<li key=${waiter.id}><span class="pos">${i + 1}</span>
    <span class="who" title=${waiter.owner}>${waiter.owner}<small>${MODES[waiter.mode]}</small></span><span class="mid num">${t("waiting {duration}", { duration: duration(dataNow() - (waiter.since_ms ?? dataNow())) })}</span></li>`)}
    ${rest > 0 && html`<li><span></span><span class="dim">${t("and {count} more", { count: number(rest) })}</span></li>`}</ol>`;
}

// The title and the description of each type of rejected operation.
const REFUSALS = {
  write: [t("Stale write"), (values) => t("{owner} wrote {what} with token {token}.", values)],
  commit: [t("Refused commit"), (values) => t("{owner} attempted a commit with token {token}.", values)],
  release: [t("Stale release"), (values) => t("{owner} attempted a release with token {token}.", values)],
  renewal: [t("Stale renewal"), (values) => t("{owner} attempted a renewal with token {token}.", values)],
};

function Refusal({ refusal }) {
  const [title, describe] = REFUSALS[refusal.verb];
  const mono = (text) => html`<span class="mono">${text}</span>`;
  const attempt = describe({ owner: mono(refusal.owner || t("A former holder")), what: mono(refusal.what), token: tokenTail(refusal.token) });
  const result = refusal.newer ? t("The operation was rejected, because token {token} had been used.", { token: tokenTail(refusal.newer) }) : t("The operation was rejected.");
  return html`<li><${Icon} name="fence" /><span class="strong">${title}</span><${Time} ms=${refusal.at} format="auto" /><p>${attempt} ${result}</p></li>`;
}

const Refusals = () => html`<ul class="att">${refusals.value.length === 0 ? html`<li class="none"><p>${t("No stale operation was rejected.")}</p></li>`
  : refusals.value.map((refusal) => html`<${Refusal} key=${`${refusal.at}${refusal.token}${refusal.what}`} refusal=${refusal} />`)}</ul>`;

mount("pill", Pill);
mount("verdict", () => html`<${VerdictBadge} state=${data.verdict} />`);
mount("sentence", Summary);
mount("lanes", LanesCard);
if (showsNewest("grants")) mount("grants", Grants);
mount("holder", Holder);
mount("queue", Queue);
if (showsNewest("refusals")) mount("refusals", Refusals);
const lanes = document.getElementById("lanes");
onResize(lanes, (found) => {
  width.value = found;
  // Scroll to the present, at the right end. This happens only on a resize, so a user can scroll
  // back.
  requestAnimationFrame(() => { lanes.querySelector(".scroll")?.scrollTo({ left: width.value }); });
});

effect(() => {
  const { holders, waiters, p95 } = row.value;
  document.getElementById("mode").textContent = MODES[(holders[0] ?? waiters[0])?.mode] ?? t("not in use");
  document.getElementById("p95").textContent = p95 === null ? t("no data yet") : span(p95);
});

// Disable unavailable actions and give the reason. The server already disabled those that the user
// may not perform.
effect(() => {
  for (const what of ["ask", "force"]) {
    if (!shell.perms[what]) continue;
    const button = document.getElementById(`${what}-open`);
    button.disabled = hasNoHolder.value;
    button.title = hasNoHolder.value ? t("The lock is not held") : "";
  }
});

function held() {
  const { holders } = row.peek();
  const tokens = holders.map((holder) => holder.token).filter((token) => token !== null);
  const top = tokens.reduce((most, token) => (BigInt(token) > BigInt(most) ? token : most), "0");
  const owners = holders.map((holder) => holder.owner);
  return { tokens, owners: owners.length > 1 ? `${owners[0]} +${owners.length - 1}` : owners[0], confirm: top.slice(-6) };
}

setUpHoldersDialog("ask", held);
setUpHoldersDialog("force", held);

setUpCopyLink(document.getElementById("copy-link"));
setUpReveal(() => row.value);

function applyUpdate(rows, agg) {
  if (rows.length) [recorded.value] = rows;
  if (agg.grants) past.value = agg.grants;
  if (agg.refusals) refusals.value = agg.refusals;
  moveOlderLink("grants", agg.older_grants);
  moveOlderLink("refusals", agg.older_refusals);
}

subscribe(new Topic(`lock:${data.key}`, {
  onSnap: (frame) => applyUpdate(frame.rows, frame.agg),
  onDelta: (frame) => applyUpdate(frame.up, frame.agg),
}));
