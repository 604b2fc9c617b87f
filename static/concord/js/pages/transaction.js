// The detail page of a transaction. Its state is reduced from the events, up to the selected one.
import { computed, effect, signal } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data, shell } from "../boot.js";
import { duration, number, span } from "../format.js";
import { t, tn, tp } from "../i18n.js";
import { dataNow, dataStale } from "../live/freshness.js";
import { subscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { onResize } from "../parts/chart.js";
import { setUpCopyLink } from "../parts/copy.js";
import { setUpTransactionDialogs } from "../parts/dialog.js";
import { describeBlockEvent, describeEvent } from "../parts/events.js";
import { setUpReveal } from "../parts/reveal.js";
import { StatusNote, UpdatingBadge } from "../parts/status_note.js";
import { Branches, Databases } from "../transaction/branches.js";
import { drawBlock, layout } from "../transaction/layout.js";
import { branchName, DONE_BY_HAND, fold, isOfBlock, isUntimed, locationOf, preparedSince, withAttempts } from "../transaction/reducer.js";
import { countedEvents, groupRetries } from "../transaction/retries.js";
import { Scrubber } from "../transaction/scrubber.js";
import { summarize, summarizePast, summarizeUnrecorded, summarizeViolated } from "../transaction/summary.js";
import { Legend, Swimlane } from "../transaction/swimlane.js";
import { html, Icon, mount, State, stateAt, Time } from "../ui.js";

const IDLE_MS = 1000;

const isBlock = data.row.is_block;
const row = signal(data.row);
const events = signal(data.events);
const requested = Number.parseInt(new URLSearchParams(location.search).get("at"), 10);
const at = signal(Number.isNaN(requested) ? null : Math.max(1, requested)); // null: follow the last event
const width = signal(0);

const shown = computed(() => (at.value === null ? events.value : events.value.slice(0, at.value)));
const live = computed(() => shown.value.length === events.value.length);
const tx = computed(() => fold(shown.value));
const moment = computed(() => (live.value ? tx.value.ended ?? dataNow() : shown.value.at(-1)?.at ?? dataNow()));
const state = computed(() => stateAt({ state: tx.value.state, prepared: preparedSince(tx.value) }, moment.value));
// The coordinator's outcome, while the observer has not recorded it. This happens after Resolve.
const unrecorded = computed(() => (live.value && row.value.outcome === null ? data.outcome : null));

effect(() => {
  const url = new URL(location.href);
  if (at.value === null || live.value) url.searchParams.delete("at");
  else url.searchParams.set("at", at.value);
  if (url.href !== location.href) history.replaceState(null, "", url);
});

// The audit can contradict a record that looks ordinary, as after a restore of one database.
const isContradicted = computed(() => data.is_violated && tx.value.ended !== null && !tx.value.heuristic);

function Pill() {
  if (unrecorded.value) return html`<${UpdatingBadge} />`;
  if (isContradicted.value) return html`<span class="st pill" data-s="bad"><${Icon} name="bolt" />${t("Atomicity violated")}</span>`;
  return html`<span key=${state.value} class="flash"><${State} state=${state.value} extra="pill" /></span>`;
}

const Fact = ({ name, mono, hue, children }) => html`<div><dt>${name}</dt> <dd class=${mono ? "mono" : hue ?? ""}>${children}</dd></div>`;

const OUTCOMES = { committed: tp("outcome", "committed"), aborted: tp("outcome", "aborted") };

function elapsed({ begun, ended }) {
  if (begun === null) return t("not recorded");
  const ms = Math.max(0, moment.value - begun);
  if (ended === null) return duration(ms);
  return row.value.is_end_a_bound ? t("at least {duration}", { duration: span(ms) }) : span(ms);
}

function Facts() {
  const { branches, version, begun, ended, heuristic } = tx.value;
  const outcome = tx.value.outcome ?? unrecorded.value;
  const applied = branches.filter((branch) => branch.actual !== null).length;
  return [
    html`<${Fact} name=${t("Id")} mono=${true}>${data.gid}<//>`,
    !isBlock && html`<${Fact} name=${t("Protocol")}>${row.value.protocol}<//>`,
    row.value.key && html`<${Fact} name=${t("Key")} mono=${true}>${row.value.key}<//>`,
    html`<${Fact} name=${t("Started")}>${begun === null ? t("not recorded") : html`<${Time} ms=${begun} format="auto" />`}<//>`,
    html`<${Fact} name=${ended === null ? t("Age") : t("Duration")}>${elapsed(tx.value)}<//>`,
    html`<${Fact} name=${t("Outcome")} hue=${outcome === "committed" && !heuristic && !data.is_violated ? "ok" : ""}>${OUTCOMES[outcome] ?? t("none yet")}<//>`,
    !isBlock && html`<${Fact} name=${t("Applied")}>${t("{applied} of {total}", { applied, total: branches.length })}<//>`,
    !isBlock && html`<${Fact} name=${t("Node")} mono=${true}>${row.value.node}<//>`,
    !isBlock && html`<${Fact} name=${t("Version")} mono=${true}>${version}<//>`,
  ];
}

// With encryption, the feed carries only an error's class. The page was loaded with its text.
const withErrors = (each) => ({ ...each, summary: data.errors.reduce((text, [hidden, error]) => text.replace(hidden, () => error), each.summary) });

function Summary() {
  if (unrecorded.value) return html`<${StatusNote} summary=${summarizeUnrecorded(unrecorded.value)} final=${true} />`;
  if (isContradicted.value) return html`<${StatusNote} summary=${summarizeViolated(tx.value.outcome)} final=${true} />`;
  const summary = live.value ? summarize(withErrors(row.value), tx.value, state.value, moment.value, events.value[0]?.actor)
    : summarizePast(tx.value, state.value, { place: shown.value.length, count: events.value.length, at: moment.value });
  return html`<${StatusNote} summary=${summary} final=${!live.value || tx.value.ended !== null} />`;
}

const ByHandNotes = () => shown.value.filter((event) => event.data?.action === DONE_BY_HAND).map(({ v, data: { seq, actor, reason } }) => {
  const branch = tx.value.branches.find((each) => each.seq === seq).participant;
  return html`<${StatusNote} key=${v} summary=${["user", "idle", t("{actor} marked {branch} as done by hand.", { actor, branch }), reason]} final=${true} />`;
});

function Timeline() {
  if (width.value === 0 || shown.value.length === 0) return html`<div class="timeline-space"></div>`;
  const picture = layout(shown.value, width.value - (innerWidth <= 640 ? 108 : 148), live.value ? moment.value : null, isBlock ? drawBlock(row.value.branches) : undefined);
  return html`<${Swimlane} picture=${picture} nowLabel=${dataStale.value ? t("stale") : t("now")} />`;
}

const TimelineCard = () => html`<header><h2>${t("Timeline")}</h2>${!isBlock && html`<div class="r"><${Legend} /></div>`}</header><${Timeline} />
  <${Scrubber} at=${at} count=${events.value.length} live=${live.value} />`;

function BranchValue({ branch, value, open }) {
  const text = JSON.stringify(value, null, 2);
  const whole = text.length <= data.payload_chars;
  return html`<details open=${open}><summary>${branch.seq} <span class="mono">${branch.participant}</span><small>${tn("{count} character", "{count} characters", text.length)}</small></summary>
    <pre class="code" tabindex="0">${whole ? text : text.slice(0, data.payload_chars)}</pre>${!whole && html`<p class="dim pad">${t("Truncated at {count} characters. Download the events for the full payload.", { count: number(data.payload_chars) })}</p>`}</details>`;
}

const Payload = () => fold(events.value).branches.filter((branch) => !isOfBlock(branch)).map((branch) => html`<${BranchValue} key=${branch.seq} branch=${branch} value=${branch.args ?? {}} open=${branch.seq <= 2} />`);

// A result comes with the branch's vote, or else with its commit.
const results = computed(() => tx.value.branches.flatMap((branch) => {
  const result = shown.value.find((event) => event.data?.seq === branch.seq && event.data.result)?.data.result;
  return result && !result.raised ? [{ branch, ...result }] : [];
}));

const Results = () => results.value.map(({ branch, value, error }, i) => (error
  ? html`<details key=${branch.seq}><summary>${branch.seq} <span class="mono">${branch.participant}</span><small>${t("could not be stored")}</small></summary><p class="dim pad">${error}</p></details>`
  : html`<${BranchValue} key=${branch.seq} branch=${branch} value=${value} open=${i < 2} />`));

// Return whether the event's stored time is only the earliest at which it can have happened.
function isTimeABound({ kind, data: { seq } = {} }) {
  if (kind === "transaction.ended") return row.value.is_end_a_bound;
  return kind === "branch.finished" && isUntimed(row.value.branches, seq);
}

// One event, or the repeated attempts of one request with the latest error and their number.
function LogRow({ group, branch }) {
  const counted = countedEvents(group);
  const event = counted.at(-1);
  const isBlockEvent = branch ? isOfBlock(branch) : isBlock;
  const [icon, hue, text] = isBlockEvent ? describeBlockEvent(event) : describeEvent(event, branch && locationOf(branch));
  const source = branch ? branchName(branch) : event.node;
  const selected = shown.value.at(-1).v;
  const isSelected = !live.value && group.some(({ v }) => v === selected);
  const tense = group[0].v > selected ? "later" : "";
  const time = html`<${Time} ms=${event.at} />`;
  return html`<li class=${isSelected ? "at" : tense} data-s=${hue}>
    ${isTimeABound(event) ? html`<time>${t("not recorded")}</time>` : html`<${Time} ms=${group[0].at} format="ms" />`}
    <span class="who" title=${[source, event.actor].filter(Boolean).join(", ")}>${source}</span>
    <span class="what"><${Icon} name=${icon} />${text}${counted.length > 1 && html` <b class="repeats">${t("{count} times, last at {time}", { count: number(counted.length), time })}</b>`}</span></li>`;
}

function Log() {
  const branches = new Map(fold(events.value).branches.map((branch) => [branch.seq, branch]));
  let before = null;
  return groupRetries(withAttempts(events.value)).flatMap((group) => {
    const [first] = group;
    const gap = before !== null && first.at - before > IDLE_MS
      ? [html`<li class="gap" key=${`gap${first.v}`}>${t("{duration} without events", { duration: duration(first.at - before) })}</li>`] : [];
    before = Math.max(before ?? 0, group.at(-1).at);
    return [...gap, html`<${LogRow} key=${first.v} group=${group} branch=${branches.get(first.data?.seq)} />`];
  });
}

mount("pill", Pill);
mount("facts", Facts);
mount("sentence", Summary);
mount("by-hand-notes", ByHandNotes);
mount("timeline", TimelineCard);
mount("branches", () => html`<${isBlock ? Databases : Branches} tx=${tx.value} events=${withAttempts(shown.value)} records=${row.value.branches} />`);
if (!isBlock) {
  mount("payload", Payload);
  mount("results", Results);
  effect(() => { document.getElementById("results-card").hidden = results.value.length === 0; });
}
mount("log", Log);
onResize(document.getElementById("timeline"), (size) => { width.value = size; });
setUpTransactionDialogs();

setUpCopyLink(document.getElementById("copy-link"));
setUpReveal(() => [row.value, events.value]);

// The server already disabled the actions that the user may not perform.
effect(() => {
  const disable = (action, id, title) => shell.perms[action] && Object.assign(document.getElementById(id), { disabled: true, title });
  if (row.value.ended !== null) disable("retry", "retry", t("The transaction has already finished"));
  if (row.value.ended !== null) document.getElementById("by-hand-open")?.remove();
  if (row.value.outcome !== null) disable("resolve", "resolve-open", t("The transaction is already decided"));
});

// The diagnosis was made when the page loaded, and is wrong once the transaction makes progress.
effect(() => {
  if (row.value.marks !== data.row.marks || row.value.ended !== data.row.ended) document.getElementById("explanation")?.remove();
});

subscribe(new Topic(`transaction:${data.gid}`, {
  onSnap(frame) {
    if (frame.rows.length) [row.value] = frame.rows;
    events.value = frame.ev;
  },
  onDelta(frame) {
    if (frame.up.length) [row.value] = frame.up;
    if (frame.ev.length) events.value = [...events.peek(), ...frame.ev];
  },
}));
