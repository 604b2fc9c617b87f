// The age of figures that could not be read again. Mirrors `_last_read.html`.
import { duration } from "../format.js";
import { t } from "../i18n.js";
import { now } from "../live/clock.js";
import { feedStatus, lastUpdateAt } from "../live/socket.js";
import { html, Icon } from "../ui.js";

// Return when outdated figures were read, or null for current ones. `ms` is the server's answer,
// which no longer holds once the page receives no updates.
export const outdatedSince = (ms) => ms ?? (feedStatus.value === "stale" ? lastUpdateAt() : null);

export function LastRead({ ms: reportedMs }) {
  const ms = outdatedSince(reportedMs);
  if (ms === null) return null;
  return html`<span class="st last-read" data-s="wait" title=${t("The latest query failed or timed out.")}>
    <${Icon} name="clock" />${t("As of {duration} ago", { duration: duration(now.value - ms) })}</span>`;
}
