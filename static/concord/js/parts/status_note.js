// The note that sums up an object's state at the top of its page.
import { t } from "../i18n.js";
import { dataNow, dataStale } from "../live/freshness.js";
import { html, Icon, Time, VerdictState } from "../ui.js";

const Note = ({ icon, hue, lead, sub }) =>
  html`<div class="note" data-s=${hue}><${Icon} name=${icon} /><div><p class="lead">${lead}</p>${sub && html`<p class="sub">${sub}</p>`}</div></div>`;

// While the data is stale, the note says which time it describes. `final` marks a state that a
// later event cannot change.
export function StatusNote({ summary: [icon, hue, lead, sub], final = false }) {
  if (final || !dataStale.value) return html`<${Note} icon=${icon} hue=${hue} lead=${lead} sub=${sub} />`;
  const time = html`<${Time} ms=${dataNow()} format="auto" />`;
  return html`<${Note} icon="unknown" hue="unknown" lead=${lead} sub=${t("This was the state at {time}. It may have changed since.", { time })} />`;
}

// The badge of the verdict that the page was loaded with. Stale data proves nothing.
export const VerdictBadge = ({ state }) => html`<${VerdictState} state=${dataStale.value && state !== "VIOLATED" ? "UNPROVEN" : state} />`;

// The badge of an object whose record does not include the operator's last action yet.
export const UpdatingBadge = () => html`<span class="st pill" data-s="unknown"><${Icon} name="glass" />${t("Updating")}</span>`;
