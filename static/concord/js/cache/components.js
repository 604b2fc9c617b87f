// Components for a cache: its state badge and its figures.
import { shell } from "../boot.js";
import { dataNow, dataStale } from "../live/freshness.js";
import { feedStatus } from "../live/socket.js";
import { Spark } from "../parts/chart.js";
import { html, Icon } from "../ui.js";
import { stateAt } from "./state.js";

// The state is unknown while the feed is stale.
export const stateNow = (row) =>
  feedStatus.value === "stale" && !row.disputed ? "unknown" : stateAt(row, dataNow(), shell);

export function CacheState({ state, extra = "" }) {
  const [label, icon, hue, ended] = shell.labels.caches[state];
  const cls = ["st", ended && !extra ? "end" : "", extra].filter(Boolean).join(" ");
  return html`<span class=${cls} data-s=${hue}><${Icon} name=${icon} />${label}</span>`;
}

// A figure of the last seconds or minutes is unknown while the observer records nothing.
export const ifFresh = (text) => (dataStale.value ? "–" : text);

export const Stat = ({ icon, label, value, unit, note, spark, hue = "" }) => html`<div class="stat"><dt>${icon && html`<${Icon} name=${icon} />`}${label}</dt>
  <dd class=${`v ${hue}`.trim()}>${value}${unit && value !== "–" && html`<small>${unit}</small>`}</dd>
  ${!dataStale.value && spark?.length > 1 && html`<${Spark} values=${spark} />`}<dd class="s" title=${note}>${note}</dd></div>`;
