// The detail page of a queue.
import { computed, effect, signal } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data } from "../boot.js";
import { number } from "../format.js";
import { t, tn } from "../i18n.js";
import { dataNow, dataStale } from "../live/freshness.js";
import { subscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { Spark } from "../parts/chart.js";
import { setUpCopyLink } from "../parts/copy.js";
import { setUpDialog } from "../parts/dialog.js";
import { HistoryCharts } from "../parts/history_chart.js";
import { selectable } from "../parts/selection.js";
import { StatusNote } from "../parts/status_note.js";
import { Actions } from "../queue/actions.js";
import { Oldest, QueueState, rateOf, formatRate, stateNow, timeOf } from "../queue/components.js";
import { setUpPauseDialog } from "../queue/pause_dialog.js";
import { InFlight, Latest, Sheet, BulkProgress, BulkHistory, listedOf } from "../queue/tables.js";
import { summarize } from "../queue/summary.js";
import { Fragment, html, Icon, mount, Time } from "../ui.js";

const COLUMNS = { came: 1, acked: 2, died: 3, ready: 4, in_flight: 5 };
const ERRORS_CHECK_MS = 1_000;
const RESAMPLED_MS = 2_000;
const PRESENT_STATES = new Set(["waiting", "letter", "in_flight"]);

const row = signal(data.row);
const past = signal({ buckets: data.buckets, flight: data.flight, dead_letters: data.dead_letters, latest: data.latest, sweeps: data.sweeps });
const state = computed(() => stateNow(row.value));
const series = (column) => (dataStale.value ? [] : past.value.buckets.map((bucket) => bucket[COLUMNS[column]]).filter((value) => value !== null));

// Until the observer records an action, the page's messages predate it.
const removed = new Set(data.removed.ids);
const wasRemoved = (message) => removed.has(message.id) && message.key === data.removed.key && message.changed <= data.removed.before_ms;
function hasLeft(message) {
  const { ready, delayed, in_flight: inFlight, sampled } = row.value;
  return PRESENT_STATES.has(message.state) && (wasRemoved(message) || (ready + delayed + inFlight === 0 && sampled > message.changed));
}

const Pill = () => html`<span key=${state.value} class="flash"><${QueueState} state=${state.value} extra="pill" /></span>`;

// An action samples the queue, so the sample may be newer than the observer's data.
const Summary = () => html`<${StatusNote} summary=${summarize(row.value, state.value, timeOf(row.value), past.value.dead_letters)} final=${row.value.seen > dataNow() + RESAMPLED_MS} />`;

const Stat = ({ label, value, unit, note, spark, hue = "" }) => html`<div class="stat"><dt>${label}</dt><dd class=${`v ${hue}`.trim()}>${value}${unit && html`<small>${unit}</small>`}</dd>
  ${spark?.length > 1 && html`<${Spark} values=${spark} />`}<dd class="s">${note}</dd></div>`;

function Stats() {
  const { ready, grouped, in_flight: inFlight, delayed, oldest, counts, retried, max_length: bound, came, acked } = row.value;
  const unknown = counts ? "" : t("not reported");
  const unit = (rates) => (rateOf(rates) === null ? "" : t("/s"));
  const readyNote = bound ? t("maximum length {count}", { count: number(bound) }) : grouped ? t("{count} blocked by their group", { count: number(grouped) }) : t("available to consumers");
  return html`<${Fragment}>
    <${Stat} label=${t("Ready")} value=${number(ready)} note=${readyNote} spark=${series("ready")} />
    <${Stat} label=${t("In flight")} value=${counts || inFlight ? number(inFlight) : "–"} note=${unknown || t("reserved, not settled")} spark=${counts ? series("in_flight") : []} />
    <${Stat} label=${t("Delayed")} value=${number(delayed)} note=${counts ? tn("{count} failed attempt so far", "{count} failed attempts so far", retried) : t("waiting for a retry")} />
    <${Stat} label=${t("Oldest")} value=${html`<${Oldest} row=${row.value} />`} note=${oldest !== null ? t("oldest ready message") : ready ? t("not reported") : t("no ready messages")} hue=${state.value === "backing_up" ? "wait" : ""} />
    <${Stat} label=${t("Incoming")} value=${formatRate(rateOf(came))} unit=${unit(came)} note=${unknown || t("last 10 s")} spark=${unknown ? [] : series("came")} />
    <${Stat} label=${t("Outgoing")} value=${formatRate(rateOf(acked))} unit=${unit(acked)} note=${unknown || t("acked, last 10 s")} spark=${unknown ? [] : series("acked")} /><//>`;
}

function noFlight() {
  if (!row.value.counts) return t("Store {store} does not report messages in flight.", { store: row.value.store });
  return row.value.in_flight ? t("None of them is in the recorded events.") : t("No messages are in flight.");
}

const Balanced = () => {
  const { missing, sampled } = row.value;
  if (missing === null || missing === undefined) return "";
  return html`${missing === 0 ? html`<span class="st" data-s="ok"><${Icon} name="ok" />${t("balanced")}</span>` : html`<span class="st" data-s="bad"><${Icon} name="bad" />${t("unbalanced")}</span>`}
    <span class="hide"><${Time} ms=${sampled} format="auto" /></span>`;
};

function setUpDeadLetters() {
  const isHolder = data.dead_letters.holder === data.row.name;
  const scope = isHolder ? "held_dead_letters" : "dead_letters";
  const count = computed(() => past.value.dead_letters.count);
  mount("letters-actions", () => html`<${Actions} prefix="dead-" scope=${scope} kind=${count.value === null ? "uncounted" : "dead"} count=${count.value} />`);
  // A store that cannot peek delivers each message that it shows, so it is read only on request.
  if (!data.able.export) followErrors(document.getElementById("letters"), () => (isHolder ? row.value.ready + row.value.delayed : row.value.dead));
}

// Load the errors of the dead letters whenever `length()` has changed. A slow load is repeated less often.
function followErrors(spot, length) {
  let shown = data.has_groups ? length() : null;
  async function check() {
    const started = performance.now(), wanted = length();
    if (wanted !== shown && !document.hidden) {
      const text = await fetch(spot.dataset.url, { redirect: "error" }).then((reply) => reply.ok && reply.text()).catch(() => false);
      if (text) {
        spot.replaceChildren(...new DOMParser().parseFromString(text, "text/html").body.childNodes);
        shown = wanted;
      }
    }
    setTimeout(check, ERRORS_CHECK_MS + 10 * (performance.now() - started));
  }
  check();
}

mount("pill", Pill);
mount("sentence", Summary);
mount("sweeping", () => html`<${BulkProgress} sweeps=${past.value.sweeps} />`);
mount("stats", Stats);
mount("history", () => html`<${HistoryCharts} group="queues" object=${data.key} />`);
mount("flight", () => html`<${InFlight} flight=${past.value.flight} store=${row.value.store} none=${noFlight()} />`);
mount("flight-count", () => (row.value.counts ? listedOf(past.value.flight.length, row.value.in_flight) : t("not reported")));
mount("latest", () => html`<${Latest} latest=${past.value.latest} store=${row.value.store} hasLeft=${hasLeft} />`);
mount("sheet", () => html`<${Sheet} row=${row.value} />`);
mount("balanced", Balanced);
mount("sweeps", () => html`<${BulkHistory} sweeps=${past.value.sweeps} />`);
if (data.dead_letters.holder) setUpDeadLetters();
// Every message of a `.dlq` queue is a dead letter, so its actions are all on that card.
if (!data.row.letters) {
  mount("latest-actions", () => html`<${Actions} prefix="" scope="messages" kind=${row.value.delayed ? "waiting" : "ready"} count=${row.value.ready + row.value.delayed} />`);
  const { ids } = selectable(document.getElementById("latest"), document.getElementById("latest-bulk"));
  mount("latest-selected", () => html`<${Actions} prefix="latest-selected-" scope="messages" kind="selected" count=${ids.value.length} ids=${ids.value} />`);
}

effect(() => {
  const paused = [row.value.consuming_paused, row.value.publishing_paused];
  document.getElementById("pause-open").hidden = paused.every(Boolean);
  document.getElementById("resume-open").hidden = !paused.some(Boolean);
  document.getElementById("refused").textContent = number(row.value.refused);
  const { duplicates } = row.value.extra;
  document.getElementById("duplicates-fact").hidden = duplicates === undefined;
  document.getElementById("duplicates").textContent = number(duplicates ?? 0);
});

const figures = () => ({ ready: number(row.value.ready), "in-flight": number(row.value.in_flight) });
setUpPauseDialog(() => row.peek(), figures);
setUpDialog("resume", figures);
setUpCopyLink(document.getElementById("copy-link"));

function applyUpdate(rows, agg) {
  if (rows.length) [row.value] = rows;
  if (Object.keys(agg).length) past.value = { ...past.peek(), ...agg };
}

subscribe(new Topic(`queue:${data.key}`, {
  onSnap: (frame) => applyUpdate(frame.rows, frame.agg),
  onDelta: (frame) => applyUpdate(frame.up, frame.agg),
}));
