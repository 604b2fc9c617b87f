// Compute a lock's state at a given time, because a lease expires without an event. Mirrors
// `dashboard/locks/rows.py`.
import { t } from "../i18n.js";

export function stateAt(row, now, { ending_ms, ending_share }) {
  if (row.disputed) return "disputed";
  if (row.gap) return "unknown";
  if (!row.holding || row.until === null) return row.last_end === "expired" ? "ran_out" : "free";
  const left = row.until - now;
  if (left <= 0) return "ran_out";
  if (row.handed) return "handed";
  const soon = row.lease === null ? ending_ms : Math.min(ending_ms, row.lease * ending_share);
  return left < soon ? "ending" : "held";
}

// Return the label of a state, with the number of holders or arrived parties.
export function stateLabel(row, state, label) {
  const counts = { holding: row.holding, waiting: row.waiting, limit: row.limit };
  if (row.kind === "barrier" && state === "free" && row.waiting) return t("{waiting} of {limit} arrived", counts);
  if (state !== "held") return label;
  if (row.mode === "shared") return t("Held, shared ×{holding}", counts);
  return row.mode === "permit" ? t("Held, {holding} of {limit}", counts) : label;
}
