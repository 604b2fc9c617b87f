// The tables of a queue's page: messages in flight, latest messages and bulk operations.
import { data, shell } from "../boot.js";
import { duration, number } from "../format.js";
import { t } from "../i18n.js";
import { now } from "../live/clock.js";
import { dataNow } from "../live/freshness.js";
import { Lease } from "../lock/components.js";
import { html, Icon, Time } from "../ui.js";
import { messageUrl, MessageState } from "./components.js";
import { describeBulkOperation } from "./summary.js";

// Mirrors `_message_task.html`.
function TaskName({ task: { name, result_id: resultId } }) {
  if (!resultId) return html`<span class="mono task-name" title=${name}><bdi>${name}</bdi></span>`;
  return html`<a class="link mono task-name" title=${name} href=${`${data.task_results}${encodeURIComponent(resultId)}/`}><bdi>${name}</bdi></a>`;
}

const Named = ({ store, id, task }) => html`<td class="pm main mid">${task && html`<${TaskName} task=${task} />`}<a class="mono" href=${messageUrl(store, id)} title=${id}>${id}</a></td>`;
const When = ({ at, extra = "" }) => html`<td class=${`mono ${extra}`}>${at === null ? html`<span class="dim">–</span>` : html`<${Time} ms=${at} format="auto" />`}</td>`;
const Head = ({ label, extra = "" }) => html`<th scope="col" class=${extra}>${label}</th>`;
const Nothing = ({ note }) => html`<p class="pad dim">${note}</p>`;

export const InFlight = ({ flight, store, none }) => (flight.length === 0 ? html`<${Nothing} note=${none} />`
  : html`<table class="t ph2"><caption class="vh">${t("Messages in flight, by lease expiry")}</caption>
  <thead><tr><${Head} label=${t("Message")} /><${Head} label=${t("Attempt")} extra="r" /><${Head} label=${t("Consumer")} extra="cut" /><${Head} label=${t("Reserved")} /><${Head} label=${t("Lease")} /></tr></thead>
  <tbody>${flight.map((each) => html`<tr key=${each.id}><${Named} store=${store} id=${each.id} task=${each.task} /><td class="r mono">${each.attempts}</td>
    <td class="cut pa mono" title=${each.taker}>${each.node || t("unknown")}<span class="dim"> ${each.taker.slice(-6)}</span></td><${When} at=${each.taken} />
    <td class="pb"><${Lease} until=${each.until} lease=${each.lease} state=${ending(each)} holding=${1} /></td></tr>`)}</tbody></table>`);

// A lease that is not being extended turns amber in its last quarter.
function ending({ until, lease }) {
  const left = (until ?? 0) - dataNow();
  return left > 0 && left < Math.min(shell.ending_ms, (lease ?? 0) * shell.ending_share) ? "ending" : "held";
}

// `hasLeft` tells whether a message has left the queue before the observer has recorded that.
export const Latest = ({ latest, store, hasLeft }) => (latest.length === 0 ? html`<${Nothing} note=${t("No messages have been recorded yet.")} />`
  : html`<table class="t ph2"><caption class="vh">${t("The latest messages, newest first")}</caption>
  <thead><tr><${Head} label=${t("Message")} /><${Head} label=${t("State")} /><${Head} label=${t("Attempts")} extra="r" /><${Head} label=${t("Arrived")} /><${Head} label=${t("Settled")} /><${Head} label=${t("Last error")} extra="cut" /></tr></thead>
  <tbody>${latest.map((each) => html`<tr key=${each.id} data-id=${each.id}><${Named} store=${store} id=${each.id} task=${each.task} />
    <td class="ps">${hasLeft(each) ? html`<span class="st" data-s="idle"><${Icon} name="ended" />${t("Left the queue")}</span>` : html`<${MessageState} state=${each.state} />`}</td><td class="r mono">${each.attempts}</td>
    <${When} at=${each.published} /><${When} at=${each.ended} /><td class="cut pa" title=${each.error}>${each.error}</td></tr>`)}</tbody></table>`);

const percent = ({ done, at_most: most, state }) => (state === "done" ? 100 : Math.min(100, (100 * done) / Math.max(1, most)));

const Bar = ({ sweep, hue }) => html`<svg class="leasebig" data-s=${hue} role="progressbar" aria-label=${describeBulkOperation(sweep)[0]}
  aria-valuemin="0" aria-valuemax="100" aria-valuenow=${Math.round(percent(sweep))}><rect width=${`${percent(sweep).toFixed(1)}%`} height="10" rx="5" /></svg>`;

function submit(id, op) {
  const form = document.getElementById(id);
  form.elements.op.value = op;
  form.requestSubmit();
}

const STUCK_MS = 10_000;

// The progress of bulk operations that are running, or that stopped and can be resumed. Their rows
// do not depend on the observer.
export function BulkProgress({ sweeps }) {
  const open = sweeps.filter((each) => each.state === "running" || (each.state === "stopped" && each.error));
  return open.map((each) => {
    const [title, progress] = describeBulkOperation(each);
    const running = each.state === "running";
    const quiet = running && now.value - each.stepped > STUCK_MS;
    const note = each.error ? (running ? t("The step will be retried. Its error: {error}", each) : each.error)
      : quiet ? t("No progress for {age}. The operation continues as soon as a sweeper runs.", { age: duration(now.value - each.stepped) }) : t("The operation continues in the background.");
    return html`<div class="note" key=${each.op} data-s=${each.error || quiet ? "wait" : "busy"}><${Icon} name=${running ? "busy" : "pause"} />
      <div class="wide"><p class="lead">${t("{title}: {progress}.", { title, progress })}</p><${Bar} sweep=${each} hue=${each.error || quiet ? "wait" : "busy"} />
      <p class="sub">${note} ${t("Started {time} by {actor}: {reason}", { ...each, time: html`<${Time} ms=${each.began} format="auto" />` })}</p></div>
      ${shell.perms.bulk && html`<div class="acts">${(!running || quiet) && html`<button class="btn" type="button" onClick=${() => submit("go-on", each.op)}>${t("Resume operation")}</button>`}
        ${running && html`<button class="btn" type="button" onClick=${() => submit("stop", each.op)}>${t("Stop operation")}</button>`}</div>`}</div>`;
  });
}

export function BulkHistory({ sweeps }) {
  if (sweeps.length === 0) return html`<${Nothing} note=${t("No redrive, move or purge has been started.")} />`;
  return html`<ul class="att">${sweeps.map((each) => {
    const [label, icon, hue] = shell.labels.sweeps[each.state];
    const [title, progress] = describeBulkOperation(each);
    const status = each.state === "stopped" && each.ended_by ? t("Stopped by {actor}: {progress}.", { actor: each.ended_by, progress }) : t("{title}: {progress}.", { title: label, progress });
    return html`<li key=${each.op} data-s=${hue}><${Icon} name=${icon} /><span class="strong">${title}</span><${Time} ms=${each.began} format="auto" />
      <p>${status} ${t("{actor}: {reason}", each)}</p>${each.error && html`<p class="err">${each.error}</p>`}</li>`;
  })}</ul>`;
}

export const listedOf = (some, all) => (some < all ? t("{some} of {all} listed", { some: number(some), all: number(all) }) : number(all));

const INCOMING = [["published", t("Published")], ["moved_in", t("Moved in")], ["redriven", t("Redriven")]];
const OUTGOING = [["acked", t("Acked")], ["died", t("Dead-lettered")], ["expired", t("Expired")], ["purged", t("Purged")], ["moved_out", t("Moved out")]];

// The balance sheet, which accounts for every message. All numbers come from one atomic sample.
export function Sheet({ row }) {
  const { totals } = row;
  if (!totals) return html`<p class="dim">${t("Store {store} does not report totals, so the balance is unavailable.", { store: row.store })}</p>`;
  const some = (fields, always) => fields.filter(([field]) => totals[field] || field === always).map(([field, text]) => [text, totals[field]]);
  const accounted = [...some(OUTGOING, "acked"), [t("Ready"), row.ready], [t("Delayed"), row.delayed], [t("In flight"), row.in_flight]];
  const Line = ([text, n]) => html`<div><dt>${text}</dt><dd>${number(n)}</dd></div>`;
  return html`<dl class="sheet">${accounted.map(Line)}<div class="sum"><dt>${t("Accounted for")}</dt><dd>${number(accounted.reduce((total, [, n]) => total + n, 0))}</dd></div>
    ${some(INCOMING, "published").map(Line)}<div class=${`sum ${row.missing ? "off" : ""}`.trim()}><dt>${row.missing < 0 ? t("Surplus") : t("Missing")}</dt><dd>${number(Math.abs(row.missing))}</dd></div></dl>`;
}
