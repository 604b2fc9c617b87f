// The status summary at the top of a cache's page.
import { duration, span, micros } from "../format.js";
import { t, tn } from "../i18n.js";
import { HITS, most, STALE, sum } from "./state.js";

export const percent = (part, unit = " %") => (part === null ? "–" : `${(part * 100).toFixed(1)}${unit}`);

function reads(row) {
  const hits = sum(row.buckets, HITS), late = most(row.buckets, STALE);
  if (hits === 0) return t("No local copy was read in the last five minutes. Every read went to Redis.");
  const counted = tn("{count} read was served from a local copy in the last five minutes.", "{count} reads were served from local copies in the last five minutes.", hits);
  const values = { late: micros(late), limit: span(row.max_staleness) };
  return `${counted} ${late ? t("The stalest value was {late} out of date, and {limit} is allowed.", values) : t("No value was out of date, and {limit} is allowed.", values)}`;
}

// Return [icon, hue, headline, explanation].
export function summarize(row, state, now) {
  switch (state) {
    case "disputed": return ["bad", "bad", row.disputed, t("The violation stays open until an operator acknowledges it.")];
    case "unknown": return ["unknown", "unknown", row.seen === null ? t("The cache's Redis server has not been checked yet.") : t("The cache's Redis server has not responded for {age}.", { age: duration(now - row.seen) }), t("This page shows the last known state.")];
    case "gap": return ["unknown", "unknown", t("Invalidations were lost {age} ago.", { age: duration(now - row.gap) }), t("The local copies were dropped, so no stale value is served. Reads just before the loss could not be verified.")];
    case "idle": return ["ended", "idle", t("No process has read a local copy recently."), t("Processes report statistics only while they read.")];
    case "near_bound": return ["clock", "wait", t("Local copies were read up to {late} after their values had changed.", { late: micros(most(row.buckets, STALE)) }),
      t("The maximum is {limit}. Redis or a process is slow to deliver invalidations. Beyond the maximum, reads go to Redis.", { limit: span(row.max_staleness) })];
  }
  return ["ok", "idle", t("No read exceeded the maximum staleness."), reads(row)];
}
