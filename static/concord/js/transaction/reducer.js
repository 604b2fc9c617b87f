// Reduce a transaction's events to its state, for the live view and for replaying its history.
// Mirrors `coordination/transactions/observe/projection.py`. A test runs both over the same events.
import { t } from "../i18n.js";

export const DONE_BY_HAND = "done_by_hand";

const EMPTY = {
  version: 0, name: "", node: "", state: "voting", outcome: null, reason: "", heuristic: "",
  begun: null, deadline: null, decided: null, ended: null, branches: [],
};

export const fold = (events) => events.reduce(apply, EMPTY);

export function apply(tx, event) {
  const step = STEPS[event.kind];
  const after = step === undefined ? tx : step(tx, event.data, event.at);
  return { ...after, version: Math.max(tx.version, event.v) };
}

const change = (tx, seq, what) => {
  const known = tx.branches.some((branch) => branch.seq === seq);
  const branches = known ? tx.branches : [...tx.branches, blank({ seq })];
  return { ...tx, branches: branches.map((branch) => (branch.seq === seq ? { ...branch, ...what } : branch)) };
};
const branchOf = (tx, seq) => tx.branches.find((branch) => branch.seq === seq) ?? blank({ seq });

const blank = (given) => ({
  participant: "", node: "", using: "", mode: "", form: "", after: [], args: {}, vote: null, reason: "",
  actual: null, attempts: 0, voted: null, finished: null, phase: null, error: "", retry: null, ...given,
});

// A block's own writes to a database are a branch, named by the alias. Mirrors `BLOCK_PARTICIPANT`.
const BLOCK_PARTICIPANT = "concord.atomic:";
export const isOfBlock = (branch) => branch.participant.startsWith(BLOCK_PARTICIPANT);
export const branchName = (branch) => branch.participant.replace(BLOCK_PARTICIPANT, "");

// Return whether a branch has finished at a time that was not recorded. `records` are the branches
// of the transaction's row.
export const isUntimed = (records, seq) => records.some((record) => record.seq === seq && record.actual !== null && !record.is_end_known);

// Reword a stored reason. Mirrors `in_block_terms()`.
export const inBlockTerms = (text) => text
  .replace(/concord\.atomic:(\S+) (?:had )?voted no\b/g, "$1 could not commit")
  .replace(/concord\.atomic:(\S+) voted\b/g, "$1 could commit")
  .replaceAll(BLOCK_PARTICIPANT, "");

// Return where a branch runs: a local database alias, an HTTP service or another node.
export const locationOf = (branch) => branch.using || (branch.mode === "http" ? t("a service") : branch.node);

// A branch that never ran, because another one had voted no, is recorded as a no vote. Mirrors
// `SKIPPED_REASON`.
export const wasSkipped = ({ vote, reason }) => vote === "no" && Boolean(reason?.startsWith("not run, because "));

// Only the coordinator knows that a step was never requested. A missing vote does not show that.
export const wasNeverRequested = ({ reason }) => Boolean(reason?.startsWith("never asked for"));

// Return the events with an attempt number on each resend, which the coordinator does not record.
export function withAttempts(events) {
  let tx = EMPTY;
  return events.map((event) => {
    const counts = event.kind === "branch.sent" && awaitsRequest(tx, branchOf(tx, event.data.seq));
    tx = apply(tx, event);
    return counts ? { ...event, data: { ...event.data, attempt: branchOf(tx, event.data.seq).attempts } } : event;
  });
}

const inFavour = (branch) => branch.vote === "yes" || branch.vote === "read_only";
const hasEnded = (branch) => branch.actual !== null;
const awaitsRequest = (tx, branch) => !hasEnded(branch) && (branch.vote === null || tx.outcome !== null);

// Return whether it is the branch's turn to vote or to apply the outcome. Mirrors the projection.
function due(tx, branch) {
  let before = tx.branches.filter((other) => branch.after.includes(other.seq));
  if (tx.outcome === null) {
    if (branch.form === "last") before = tx.branches.filter((other) => other !== branch);
    return branch.vote === null && branch.form !== "forward" && before.every(inFavour);
  }
  if (tx.outcome === "aborted") return tx.branches.filter((other) => other.after.includes(branch.seq)).every(hasEnded);
  return branch.form !== "forward" || before.every(hasEnded);
}

const ask = (tx) => ({
  ...tx, branches: tx.branches.map((branch) => (branch.phase === null && branch.actual === null && due(tx, branch)
    ? { ...branch, phase: tx.outcome === null ? "prepare" : "finish", attempts: 1 } : branch)),
});

const STEPS = {
  "transaction.begun": (tx, data, at) => ask({
    ...tx, name: data.name, protocol: data.protocol, node: data.node, begun: at,
    deadline: data.deadline_at ? Date.parse(data.deadline_at) : null,
    branches: (data.branches ?? []).map((branch) => blank({ ...branch, after: branch.after ?? [] })),
  }),
  "branch.enlisted": (tx, data) => ask({
    ...tx, branches: [
      ...tx.branches.map((branch) => (["last", "one_phase"].includes(branch.form) ? { ...branch, form: "prepare" } : branch)),
      ...data.branches.map((branch) => blank({ ...branch, after: [] })),
    ],
  }),
  "branch.sent": (tx, data) => {
    const branch = branchOf(tx, data.seq);
    if (!awaitsRequest(tx, branch)) return tx;
    return change(tx, data.seq, { phase: data.phase, attempts: data.attempt ?? branch.attempts + 1, retry: null });
  },
  "branch.voted": (tx, data, at) => ask(change(tx, data.seq, {
    vote: data.vote, reason: data.reason || "", actual: data.actual ?? null, voted: at,
    finished: data.actual ? at : null, phase: null, error: "", retry: null,
  })),
  "transaction.decided": (tx, data, at) => ask({
    ...tx, outcome: data.outcome, reason: data.reason || "", decided: at,
    state: data.outcome === "committed" ? "applying" : "undoing",
    branches: tx.branches.map((branch) => (branch.actual !== null ? branch
      : { ...branch, phase: null, error: "", retry: null })),
  }),
  "branch.delayed": (tx, data, at) => branchOf(tx, data.seq).actual !== null ? tx
    : change(tx, data.seq, {
      phase: data.phase, error: data.error || "", attempts: data.attempt ?? branchOf(tx, data.seq).attempts,
      retry: at + (data.retry_in_ms || 0),
    }),
  "branch.finished": (tx, data, at) => ask(change(tx, data.seq, {
    actual: data.actual, finished: at, phase: null, error: "", retry: null,
    ...(data.reason ? { reason: data.reason } : {}),
  })),
  "transaction.resolved": (tx, data) => (data.action === DONE_BY_HAND ? change(tx, data.seq, { phase: DONE_BY_HAND }) : tx),
  "transaction.ended": (tx, data, at) => ({
    ...tx, outcome: data.outcome, heuristic: data.heuristic || "", ended: at,
    state: data.heuristic ? "heuristic" : data.outcome,
  }),
};

// Return when the first branch of an undecided transaction was prepared, or null.
export function preparedSince(tx) {
  if (tx.outcome !== null) return null;
  const times = tx.branches.filter((branch) => branch.vote === "yes" && branch.actual === null && branch.mode !== "saga")
    .map((branch) => branch.voted);
  return times.length ? Math.min(...times) : null;
}
