// Compute a counter's state at a given time. Mirrors `dashboard/counters/rows.py`.
import { t } from "../i18n.js";

export function stateAt(row, now, { counting_ms }) {
  if (row.disputed) return "disputed";
  if (row.gap) return "unknown";
  if (row.last?.kind === "counter.deleted") return "deleted";
  if (row.value === row.minimum || row.value === row.maximum) return "at_bound";
  return row.last !== null && now - row.changed < counting_ms ? "counting" : "still";
}

const BUCKET_S = 5;
export const BUCKETS = 60;

// Return the rate in each five-second bucket of the last five minutes, oldest first. The current
// bucket is incomplete and is omitted.
export function series(rates, now) {
  const end = Math.floor(now / 1000 / BUCKET_S) * BUCKET_S;
  const known = new Map(rates);
  return Array.from({ length: BUCKETS }, (_, i) => {
    const at = end - (BUCKETS - i) * BUCKET_S;
    return [at * 1000, (known.get(at) ?? 0) / BUCKET_S];
  });
}

// Return the changes per second over the last minute.
export function rateAt(rates, now) {
  const since = Math.floor((now - 60_000) / 1000);
  return rates.reduce((sum, [at, count]) => (at >= since ? sum + count : sum), 0) / 60;
}

// Format the bounds as `from 0 to 100`, `from 0` or `to 100`. Empty if unbounded.
export function boundsOf({ minimum, maximum }, number) {
  if (minimum === null) return maximum === null ? "" : t("to {maximum}", { maximum: number(maximum) });
  if (maximum === null) return t("from {minimum}", { minimum: number(minimum) });
  return t("from {minimum} to {maximum}", { minimum: number(minimum), maximum: number(maximum) });
}
