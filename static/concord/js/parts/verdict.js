// The state and the summary of a verdict. Mirrors `dashboard/verdicts`.
import { duration } from "../format.js";
import { t, tn } from "../i18n.js";
import { age, feedStatus, observer } from "../live/socket.js";

const isOutdated = ({ at, period }, now) => at !== null && now - at > 2 * period;

// Return a verdict's state at `now`. Without recent evidence it is UNPROVEN, but VIOLATED never
// expires.
export function verdictAt(verdict, now) {
  if (verdict.state === "VIOLATED") return "VIOLATED";
  return verdict.at === null || isOutdated(verdict, now) || observer.value.is_stale ? "UNPROVEN" : verdict.state;
}

export function summarizeVerdict(verdict, now) {
  if (verdict.state === "VIOLATED" || verdict.at === null) return verdict.summary;
  if (observer.value.is_stale) return t("The guarantee is unproven, because the observer's data is out of date.");
  if (!isOutdated(verdict, now)) return verdict.summary;
  // The auditor is the cause if the verdict was already outdated at the page's last update.
  const values = { duration: duration(now - verdict.at) };
  return feedStatus.value === "live" || isOutdated(verdict, now - age.value)
    ? t("The auditor has not reported for {duration}.", values)
    : t("This page has received no updates for {duration}.", values);
}

// Return a few words for the verdict's tile.
export function captionOf(verdict, now) {
  if (verdict.state === "VIOLATED") return tn("{count} open violation", "{count} open violations", verdict.violations);
  if (observer.value.is_stale) return verdict.caption; // the page states the delay once, at its top
  if (isOutdated(verdict, now)) return t("checked {duration} ago", { duration: duration(now - verdict.at) });
  return verdict.state === "HOLDS" ? verdict.caption : verdict.reason;
}
