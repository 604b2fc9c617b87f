// The age of figures that could not be read again. Mirrors `_last_read.html`.
import { duration } from "../format.js";
import { t } from "../i18n.js";
import { now } from "../live/clock.js";
import { html, Icon } from "../ui.js";

export function LastRead({ ms }) {
  if (ms == null) return null;
  return html`<span class="st last-read" data-s="wait" title=${t("The latest query failed or timed out.")}>
    <${Icon} name="clock" />${t("As of {duration} ago", { duration: duration(now.value - ms) })}</span>`;
}
