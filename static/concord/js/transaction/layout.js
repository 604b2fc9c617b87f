// Compute the layout of a transaction's swimlane for a given width: lanes, bars, arrows and labels.
import { span } from "../format.js";
import { t, tp } from "../i18n.js";
import { describeEvent } from "../parts/events.js";
import { axis, letters, pieces, LabelSpace, ticks } from "./axis.js";
import { branchName, fold, isOfBlock, isUntimed, locationOf, preparedSince, wasNeverRequested, wasSkipped, withAttempts } from "./reducer.js";
import { thinRetries } from "./retries.js";

export const LANE = 52, HEAD = 28, BAR = 20;
const TAIL_ENDED = 132, TAIL_LIVE = 30, UNTIMED = 20, LABEL = 6.6, ICON = 26, IN_DOUBT_MS = 1000;

// A result's hue, icon and labels, from the longest to the shortest.
const ENDS = {
  committed: ["ok", "ok", t("COMMITTED"), t("DONE")],
  aborted: ["idle", "ended", t("ROLLED BACK"), t("UNDONE")],
  read_only: ["idle", "ended", t("READ ONLY"), t("READ")],
  heuristic_commit: ["bad", "bolt", t("HEURISTIC COMMIT"), t("HEURISTIC")],
  heuristic_rollback: ["bad", "bolt", t("ROLLED BACK"), t("UNDONE")],
  heuristic_hazard: ["unknown", "unknown", t("RESULT UNKNOWN"), t("UNKNOWN")],
};
const VOTES = { yes: tp("vote", "yes"), no: tp("vote", "no"), read_only: tp("vote", "read only") };

// Return the style of a branch's result. An aborted saga step without a vote may have run.
function ends(branch) {
  if (wasSkipped(branch)) return ["idle", "ended", t("SKIPPED")];
  if (branch.vote === "no" && !isOfBlock(branch)) return ["idle", "ended", t("VOTED NO"), t("NO")];
  if (branch.mode !== "saga" || branch.actual !== "aborted") return ENDS[branch.actual];
  if (wasNeverRequested(branch)) return ["idle", "ended", t("NEVER STARTED"), t("SKIPPED")];
  return branch.vote === null ? ENDS.aborted : ["idle", "undo", t("COMPENSATED"), t("UNDONE")];
}

export const middle = (lane) => HEAD + lane * LANE + LANE / 2;

// `now` is the current time for a live view, or null when replaying part of the history.
export function layout(events, width, now, draw = drawProtocol) {
  const tx = fold(events);
  const drawnEvents = thinRetries(withAttempts(events));
  const times = drawnEvents.map((event) => event.at);
  const moment = tx.ended === null && now !== null ? Math.max(now, times.at(-1)) : null;
  const place = moment === null ? axis(times, width, TAIL_ENDED) : axis([...times, moment], width, TAIL_LIVE);
  const edge = moment === null ? place.end - 12 : place.x(moment);
  const picture = { lanes: [], bars: [], arrows: [], decided: null, folds: place.folds, end: place.end, edge, places: new LabelSpace() };
  draw(picture, tx, { place, moment, events: drawnEvents });
  const { places, ...drawn } = picture;
  return { ...drawn, ticks: ticks(place, moment === null ? null : edge), now: moment === null ? null : edge, height: HEAD + picture.lanes.length * LANE };
}

function noteOf(branch) {
  if (isOfBlock(branch)) return t("database");
  // "xa" is the default, which the participant's author may never have seen.
  return branch.mode === "xa" ? locationOf(branch) : `${locationOf(branch)}, ${branch.mode}`;
}

const laneOf = (branch) => ({ name: branchName(branch), note: noteOf(branch) });

function drawProtocol(picture, tx, { place, moment, events }) {
  picture.lanes = [{ name: t("decision"), note: t("durable") }, { name: t("coordinator"), note: tx.node }, ...tx.branches.map(laneOf)];
  const eventsOf = (branch) => events.filter((event) => event.data?.seq === branch.seq);
  tx.branches.forEach((branch, i) => drawRetries(picture, eventsOf(branch), i + 2, place));
  drawDecision(picture, tx, place);
  tx.branches.forEach((branch, i) => drawBranch(picture, tx, branch, i + 2, { place, moment, events: eventsOf(branch) }));
}

// Return a function that draws the commit of an `atomic()` block: a lane for each database, and no
// messages. `records` are the branches of the transaction's row.
export const drawBlock = (records) => (picture, tx, { place }) => {
  picture.lanes = tx.branches.map(laneOf);
  tx.branches.forEach((branch, lane) => {
    const begun = place.x(tx.begun);
    const finished = branch.finished === null ? picture.edge : place.x(branch.finished);
    const ready = branch.vote === "yes" ? place.x(branch.voted) : finished;
    if (ready > begun) addBar(picture, lane, begun, ready, "busy", "busy", t("committing"));
    if (finished > ready) addBar(picture, lane, ready, finished, "wait", "lock", t("ready to commit"));
    if (branch.actual === null) return;
    const [hue, icon, ...labels] = ENDS[branch.actual];
    if (!isUntimed(records, branch.seq)) {
      addBar(picture, lane, finished, picture.edge, hue, icon, ...labels);
      return;
    }
    // The result begins after the last recorded time, at no point of the axis.
    const known = place.last + UNTIMED;
    addBar(picture, lane, finished, known, "unknown", "unknown", t("time not recorded"));
    addBar(picture, lane, known, picture.edge, hue, icon, ...labels);
  });
};

// Add a bar with the first of `labels` that fits into its widest visible part.
export function addBar(picture, lane, from, to, hue, icon, ...labels) {
  const widest = pieces(from, to, picture.folds).sort((a, b) => b[1] - b[0] - (a[1] - a[0]))[0] ?? [from, to];
  const room = widest[1] - widest[0];
  const text = labels.find((label) => letters(label) * LABEL <= room - ICON) ?? "";
  picture.bars.push({ lane, x: from, width: Math.max(3, to - from), hue, icon: room >= 18 ? icon : null, text, textX: widest[0], title: labels[0] });
}

// Add an arrow. Its label goes in the gap next to the branch's lane, if that position is free.
export function addArrow(picture, from, to, x1, x2, kind, title, label = "") {
  const down = to > from;
  const y1 = middle(from) + (down ? BAR / 2 : -BAR / 2);
  const whole = middle(to) + (down ? -BAR / 2 : BAR / 2);
  // The arrow of a lost message ends in a cross before its target.
  const reach = kind === "lost" ? 0.8 : 1;
  const [endX, y2] = [x1 + (x2 - x1) * reach, y1 + (whole - y1) * reach];
  const labelX = endX + 7;
  const labelY = (kind === "lost" ? y2 : Math.max(y1, whole) - (LANE - BAR) / 2) + 3.5;
  const shown = label !== "" && picture.places.claim(labelX, labelY, letters(label));
  picture.arrows.push({ x1, y1, x2: endX, y2, kind, title, label: shown ? label : "", labelX, labelY });
}

function drawDecision(picture, tx, place) {
  const begun = place.x(tx.begun ?? place.moments[0]);
  const decided = tx.decided === null ? null : place.x(tx.decided);
  addBar(picture, 1, begun, decided ?? picture.edge, "busy", "busy", t("collecting votes"), t("voting"));
  if (decided === null) return;
  const committed = tx.outcome === "committed";
  const word = committed ? t("COMMIT") : t("ABORT");
  picture.decided = { x: decided, committed };
  addBar(picture, 0, decided, picture.edge, committed ? "ok" : "idle", "reg", t("{decision}, written once", { decision: word }), word);
  const done = tx.ended === null ? picture.edge : place.x(tx.ended);
  if (done - decided > 3) addBar(picture, 1, decided, done, "busy", committed ? "busy" : "undo", committed ? t("applying") : t("rolling back"));
  addArrow(picture, 1, 0, decided - 8, decided, "", committed ? t("decided: commit") : t("decided: abort"));
}

// Return the position of a branch's request: the start or, for a last resource or saga step, the
// preceding votes.
function requestedAt(tx, branch, place) {
  if (branch.form === "forward") return tx.decided === null || tx.outcome === "aborted" ? null : place.x(tx.decided);
  if (branch.after.length > 0) {
    const before = tx.branches.filter((each) => branch.after.includes(each.seq));
    if (before.some((each) => each.vote !== "yes" && each.vote !== "read_only")) return null;
    return place.x(Math.max(...before.map((each) => each.voted)));
  }
  if (branch.form !== "last") return place.x(tx.begun ?? place.moments[0]);
  if (branch.phase === null && branch.vote === null) return null;
  const votes = tx.branches.filter((each) => each.form !== "last" && each.voted !== null).map((each) => each.voted);
  return place.x(votes.length ? Math.max(...votes) : tx.begun ?? place.moments[0]);
}

// No event says that a worker received a request. Only the branch's response proves it.
const isResponse = ({ kind, data }, phase) =>
  kind === { prepare: "branch.voted", precommit: "branch.precommitted", finish: "branch.finished" }[phase]
  || (kind === "branch.delayed" && data.phase === phase);

// Return the style of a request's arrow, given the branch's later events. It is solid if a response
// arrived before the next resend.
function deliveryOf(phase, later) {
  const next = later.find((event) => isResponse(event, phase) || (event.kind === "branch.sent" && event.data.phase === phase));
  return next !== undefined && isResponse(next, phase) ? "" : "fly";
}

function drawBranch(picture, tx, branch, lane, { place, moment, events }) {
  const asked = requestedAt(tx, branch, place);
  const voted = branch.voted === null ? null : place.x(branch.voted);
  const finished = branch.finished === null ? null : place.x(branch.finished);
  const decided = tx.decided === null ? null : place.x(tx.decided);
  if (asked !== null && !wasSkipped(branch)) {
    const until = voted ?? (branch.form === "forward" ? finished : decided ?? finished) ?? picture.edge;
    drawRequest(picture, branch, lane, { place, events, asked, until });
    if (voted !== null) drawVote(picture, tx, branch, lane, { place, moment, voted, finished });
  }
  if (branch.actual !== null) drawEnd(picture, tx, branch, lane, place, finished);
  else if (decided !== null && branch.phase === "finish" && branch.form !== "forward") {
    addArrow(picture, 1, lane, decided + 4, decided + 16, deliveryOf("finish", events), outcomeSent(tx));
  }
}

// Draw a branch's first request, and the time until its response.
function drawRequest(picture, branch, lane, { place, events, asked, until }) {
  const phase = branch.form === "forward" ? "finish" : "prepare";
  const request = branch.form === "forward" ? t("run") : t("prepare");
  addArrow(picture, 1, lane, asked + 2, asked + 12, deliveryOf(phase, events), request, lane === 2 ? request : "");
  const first = events.findIndex((event) => isResponse(event, phase));
  const resend = events.slice(0, Math.max(0, first)).findLast((event) => event.kind === "branch.sent");
  const start = asked + 12;
  const received = first === -1 ? until : Math.min(until, resend === undefined ? start : place.x(resend.at) + 12);
  if (received > start) addBar(picture, lane, start, received, "unknown", "glass", t("no response"));
  if (first === -1) return;
  const failed = events[first].kind === "branch.delayed" ? Math.min(until, place.x(events[first].at)) : until;
  addBar(picture, lane, Math.max(start, received), failed, "busy", "busy", branchName(branch).split(".").at(-1), "");
  if (until > failed) addBar(picture, lane, failed, until, "wait", "cycle", t("retrying"));
}

function drawVote(picture, tx, branch, lane, { place, moment, voted, finished }) {
  const vote = VOTES[branch.vote];
  addArrow(picture, lane, 1, voted - 8, voted, "", t("vote: {vote}", { vote }), vote);
  if (branch.vote !== "yes" || finished === voted) return;
  const ms = Math.max(0, (branch.finished ?? moment ?? tx.ended ?? place.moments.at(-1)) - branch.voted);
  const values = { duration: span(ms) };
  const inDoubt = tx.decided === null && preparedSince(tx) !== null && ms > IN_DOUBT_MS;
  const labels = inDoubt ? [t("PREPARED, in doubt {duration}", values), t("PREPARED, in doubt")] : [t("PREPARED {duration}", values)];
  if (branch.mode === "saga") addBar(picture, lane, voted, finished ?? picture.edge, "ok", "ok", t("DONE {duration}", values), t("DONE"));
  else addBar(picture, lane, voted, finished ?? picture.edge, "wait", "lock", ...labels, t("PREPARED"), t("PREP."));
}

const outcomeSent = (tx) => (tx.outcome === "committed" ? t("commit requested") : t("rollback requested"));

function drawEnd(picture, tx, branch, lane, place, finished) {
  addBar(picture, lane, finished, picture.edge, ...ends(branch));
  // A branch that never voted can be marked as aborted without any worker hearing of it.
  if (tx.decided === null || branch.finished <= tx.decided || branch.vote === null) return;
  const left = Math.max(place.x(tx.decided) + 4, finished - 34);
  addArrow(picture, 1, lane, left, finished, "", outcomeSent(tx));
}

// Draw the messages of one branch that failed or were resent.
function drawRetries(picture, events, lane, place) {
  events.forEach((event, i) => {
    const { kind, at, data } = event;
    const x = place.x(at);
    if (kind === "branch.delayed") addArrow(picture, 1, lane, x - 14, x, "lost", describeEvent(event)[2], t("failed"));
    if (kind !== "branch.sent") return;
    const label = data.attempt ? t("try {attempt}", data) : t("resent");
    addArrow(picture, 1, lane, x, x + 12, deliveryOf(data.phase, events.slice(i + 1)), describeEvent(event)[2], label);
  });
}
