// The status summary at the top of a transaction's page.
import { duration, span } from "../format.js";
import { t } from "../i18n.js";
import { html, Time } from "../ui.js";
import { branchName, isOfBlock, locationOf } from "./reducer.js";

const STYLES = { committed: ["ok", "ok"], aborted: ["ended", "idle"], heuristic: ["bolt", "bad"], in_doubt: ["doubt", "wait"] };
const styleOf = (state) => STYLES[state] ?? ["glass", "busy"];
const exactTime = (ms) => html`<${Time} ms=${ms} format="ms" />`;
const between = (start, end) => span(Math.max(0, end - start));
const sentences = (...parts) => parts.filter(Boolean).flatMap((part, i) => (i === 0 ? [part] : [" ", part]));

function decidedDetail({ outcome, decided, branches }, now) {
  const values = { time: exactTime(decided) };
  const retries = branches.map((branch) => branch.retry).filter((time) => time > now);
  return sentences(
    outcome === "committed" ? t("The decision is commit, durable at {time}, and can no longer change.", values)
      : t("The decision is abort, durable at {time}, and can no longer change.", values),
    retries.length > 0 && t("Next retry in {duration}.", { duration: duration(Math.min(...retries) - now) }),
  );
}

function undecidedDetail({ deadline, branches }, now) {
  const locked = branches.filter((branch) => branch.vote === "yes" && branch.actual === null && branch.mode !== "saga").map(locationOf);
  const missing = branches.filter((branch) => branch.vote === null && branch.form !== "forward");
  const overdue = missing.length === 1 && ["pivot", "one_phase"].includes(missing[0].form)
    ? t("Undecided after its deadline. Its last branch may have taken effect, so that branch's result decides.")
    : t("Undecided after its deadline. The next sweep will abort the transaction.");
  return sentences(
    deadline && deadline > now ? t("Undecided; the deadline is in {duration}.", { duration: duration(deadline - now) }) : overdue,
    locked.length > 0 && t("Its locks in {databases} stay held until the decision.", { databases: [...new Set(locked)].join(", ") }),
  );
}

function endedDetail({ begun, decided, ended }) {
  if (begun === null || decided === null) return "";
  return t("Decided {deciding} after the start, and finished {finishing} after the decision.",
    { deciding: between(begun, decided), finishing: between(decided, ended) });
}

// No process can record its own crash. The evidence is that another one had to finish the commit.
function summarizeBlock(row, state, caller) {
  if (!row.is_interrupted) return [...styleOf(state), row.summary, ""];
  // An abort that recovery has written does not know the caller.
  const detail = row.outcome === "committed" && caller
    ? t("Its caller, process {caller}, crashed, stalled or lost a connection between the commits of its databases. Until the last one was finished, readers could see only a part of the writes.", { caller })
    : t("Its caller crashed, stalled or lost a connection in the middle of the commit.");
  return [...(state === "heuristic" ? styleOf(state) : ["cut", "wait"]), row.summary, detail];
}

// Return [icon, hue, headline, explanation] for the latest state. `caller` wrote the first event.
export function summarize(row, tx, state, now, caller) {
  if (tx.ended !== null) return row.is_block ? summarizeBlock(row, state, caller) : [...styleOf(state), row.summary, endedDetail(tx)];
  const detail = tx.outcome === null ? undecidedDetail(tx, now) : decidedDetail(tx, now);
  if (row.stuck_at === null || now < row.stuck_at) return [...styleOf(state), row.summary, detail];
  const stuck = t("Stuck for {duration}.", { duration: duration(now - (row.decided ?? row.begun)) });
  return ["doubt", "wait", sentences(stuck, row.summary), detail];
}

function nextStep({ ended, outcome, branches }) {
  const named = (some) => ({ branches: some.map((branch) => branchName(branch) || t("branch {seq}", branch)).join(", ") });
  if (ended !== null) return outcome === "committed" ? t("Committed.") : t("Aborted.");
  if (branches.every(isOfBlock)) return outcome === "aborted" ? t("Rolling back.") : t("Committing.");
  if (outcome !== null) {
    const open = branches.filter((branch) => branch.actual === null);
    return open.length ? t("Waiting for {branches} to apply the decision.", named(open)) : t("Waiting for its completion to be recorded.");
  }
  const asked = branches.filter((branch) => branch.vote === null && branch.form !== "forward");
  return asked.length ? t("Waiting for {branches} to vote.", named(asked)) : t("Waiting for the decision.");
}

// Return the summary after event number `place` of `count`, for replaying the history.
export const summarizePast = (tx, state, { place, count, at }) =>
  [...styleOf(state), nextStep(tx), t("As of event {place} of {count}, {time}.", { place, count, time: exactTime(at) })];

// Return the summary of a finished transaction against which the audit has found evidence.
export const summarizeViolated = (outcome) => [
  "bolt", "bad", outcome === "committed" ? t("The decision is commit.") : t("The decision is abort."),
  t("The audit found a violation of atomicity. The timeline and the states below show what was recorded before that."),
];

// Return the summary of an outcome that the coordinator has and the observer has not recorded yet.
export const summarizeUnrecorded = (outcome) => [
  "glass", "unknown", outcome === "committed" ? t("The decision is commit.") : t("The decision is abort."),
  t("The observer has not recorded the decision yet. The timeline, branches and events below are older."),
];
