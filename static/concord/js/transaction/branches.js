// The table of a transaction's branches.
import { t, tp } from "../i18n.js";
import { html, Icon, Time } from "../ui.js";
import { branchName, DONE_BY_HAND, inBlockTerms, isUntimed, locationOf, wasNeverRequested, wasSkipped } from "./reducer.js";

// [icon, hue, label]
const VOTES = {
  yes: ["check", "ok", tp("vote", "yes")],
  no: ["x", "idle", tp("vote", "no")],
  read_only: ["check", "idle", tp("vote", "read only")],
};
const RESULTS = {
  committed: ["ok", "ok", t("Committed")],
  aborted: ["ended", "idle", t("Rolled back")],
  read_only: ["ended", "idle", t("Read only")],
  heuristic_commit: ["bolt", "bad", t("Heuristic commit")],
  heuristic_rollback: ["bolt", "bad", t("Heuristic rollback")],
  heuristic_hazard: ["bolt", "bad", t("Result unknown")],
};

function resultOf(branch) {
  if (branch.phase === DONE_BY_HAND) return ["user", "idle", t("Done by hand")];
  if (branch.mode !== "saga" || branch.actual !== "aborted" || branch.vote === "no") return RESULTS[branch.actual];
  if (wasNeverRequested(branch)) return ["ended", "idle", t("Never started")];
  return branch.vote === null ? RESULTS.aborted : ["ended", "idle", t("Compensated")];
}

// Return [icon, hue, label], or null if the branch has not been requested yet. No event says that a
// worker received a request, so a branch without a response is never shown as running.
function stateOf(branch, outcome) {
  if (wasSkipped(branch)) return ["ended", "idle", t("Skipped")];
  if (branch.actual !== null) return resultOf(branch);
  if (branch.error) return ["cut", "wait", t("Failing")];
  if (branch.vote === "yes" && branch.mode === "saga") return ["ok", "wait", outcome === "aborted" ? t("Waiting for its compensation") : t("Done")];
  if (branch.vote === "yes") return ["lock", "wait", t("Prepared")];
  if (branch.phase === null) return outcome === "aborted" ? ["glass", "wait", t("Waiting for its rollback")] : null;
  return branch.attempts > 1 ? ["glass", "wait", t("No response")] : ["send", "idle", t("Requested")];
}

const Badge = ({ style: [icon, hue, label], title }) => html`<span class="st" data-s=${hue} title=${inBlockTerms(title ?? "")}><${Icon} name=${icon} />${label}</span>`;

function Vote({ branch }) {
  if (wasSkipped(branch)) return html`<span class="dim">${tp("vote", "none")}</span>`;
  if (branch.vote !== null) return html`<${Badge} style=${VOTES[branch.vote]} title=${branch.reason} />`;
  return html`<span class="dim">${branch.actual === null ? t("none yet") : tp("vote", "none")}</span>`;
}

// The count starts again after the decision, which must not hide the retries before the vote.
const triesOf = (branch, events) => events.reduce((most, { kind, data }) => (
  kind === "branch.sent" && data.seq === branch.seq ? Math.max(most, data.attempt ?? 0) : most), branch.attempts);

function Branch({ branch, outcome, tries }) {
  const state = stateOf(branch, outcome);
  const location = locationOf(branch);
  return html`<tr><td class="pm main cut" title=${`${branchName(branch)}, ${location}`}>${branch.seq} <span class="mono">${branchName(branch)}</span> <span class="under">${location}</span></td>
    <td class="pa"><${Vote} branch=${branch} /></td>
    <td class="ps">${state === null ? html`<span class="dim">${t("not started yet")}</span>` : html`<${Badge} style=${state} title=${branch.error || branch.reason} />`}</td>
    <td class="mono"><${Time} ms=${branch.finished ?? branch.voted} format="ms" /></td><td class="r mono">${tries}</td></tr>`;
}

export const Branches = ({ tx, events }) => html`<table class="t ph2 branches"><thead><tr><th scope="col">${t("Branch")}</th><th scope="col">${t("Vote")}</th>
  <th scope="col">${t("State")}</th><th scope="col">${t("Since")}</th><th scope="col" class="r">${t("Tries")}</th></tr></thead>
  <tbody>${tx.branches.map((branch) => html`<${Branch} key=${branch.seq} branch=${branch} outcome=${tx.outcome} tries=${triesOf(branch, events)} />`)}</tbody></table>`;

function Database({ branch, records }) {
  const state = RESULTS[branch.actual] ?? (branch.error ? ["cut", "wait", t("Failing")] : ["glass", "wait", t("Pending")]);
  const isUnknown = branch.actual !== null && isUntimed(records, branch.seq);
  return html`<tr><td class="pm main cut mono">${branchName(branch)}</td><td class="ps"><${Badge} style=${state} title=${branch.error || branch.reason} /></td>
    <td class="pa">${isUnknown ? html`<span class="dim">${t("not recorded")}</span>` : html`<span class="mono"><${Time} ms=${branch.finished} format="ms" /></span>`}</td></tr>`;
}

// The same table for an `atomic()` block, whose branches are its databases.
export const Databases = ({ tx, records }) => html`<table class="t ph2"><thead><tr><th scope="col">${t("Database")}</th><th scope="col">${t("State")}</th>
  <th scope="col">${t("Since")}</th></tr></thead>
  <tbody>${tx.branches.map((branch) => html`<${Database} key=${branch.seq} branch=${branch} records=${records} />`)}</tbody></table>`;
