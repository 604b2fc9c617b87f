// The panels of recent commits and tasks. Mirrors `_work_panel.html`.
import { shell } from "../boot.js";
import { duration } from "../format.js";
import { t } from "../i18n.js";
import { now } from "../live/clock.js";
import { dataStale } from "../live/freshness.js";
import { html, Icon } from "../ui.js";

const urlOf = ({ page, suffix }) => shell[page] + suffix;

function Row({ name, link, hue, note, error, since_ms: since }) {
  const text = since === null ? note : t("running for {duration}", { duration: duration(now.value - since) });
  return html`<li><a href=${urlOf(link)}><b class="mono">${name}</b> <span class="st" data-s=${hue}>${text}</span> ${error && html`<p title=${error}>${error}</p>`}</a></li>`;
}

function Content({ figures, rows }) {
  if (figures.length === 0) return html`<p class="pad dim">${t("Unknown, because the query failed or timed out.")}</p>`;
  return html`<dl>${figures.map(({ label, value, hue }) => html`<div><dt>${label}</dt><dd class=${hue}>${value}</dd></div>`)}</dl>
    <ul>${rows.length === 0 ? html`<li class="pad dim">${t("No failure was recorded.")}</li>` : rows.map((row) => html`<${Row} ...${row} />`)}</ul>`;
}

export function WorkPanel({ panel }) {
  // The observer counts the successful commits. Tasks are read without it.
  const isIncomplete = panel.key === "commits" && dataStale.value;
  return html`<section class="card work" data-work=${panel.key}>
    <header><${Icon} name=${panel.icon} /><h2>${panel.title}</h2><span class="dim">${isIncomplete ? t("Incomplete") : t("Last 15 minutes")}</span>
      <div class="r"><a class="link" href=${urlOf(panel.link)}>${t("All names")}</a></div></header>
    <${Content} figures=${panel.figures} rows=${panel.rows} /></section>`;
}
