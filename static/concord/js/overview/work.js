// The panels of recent commits and tasks. Mirrors `_work_panel.html`.
import { shell } from "../boot.js";
import { capped, duration } from "../format.js";
import { t } from "../i18n.js";
import { now } from "../live/clock.js";
import { dataStale } from "../live/freshness.js";
import { html, Icon } from "../ui.js";
import { LastRead, outdatedSince } from "./last_read.js";

const urlOf = ({ page, suffix }) => shell[page] + suffix;

function Row({ row, lastReadMs }) {
  const { name, link, hue, note, error, failed_ms: failedMs, since_ms: sinceMs } = row;
  // A task may have finished since an outdated panel was read.
  const text = sinceMs === null ? note : t("running for {duration}", { duration: duration((lastReadMs ?? now.value) - sinceMs) });
  return html`<li><a href=${urlOf(link)}><b class="mono">${name}</b> <span class="st" data-s=${hue}>${text}</span>
    ${error && html` <p title=${error}>${error}</p>`}
    ${failedMs != null && html` <span class="error-age">${t("{duration} ago", { duration: duration(now.value - failedMs) })}</span>`}</a></li>`;
}

const Total = ({ label, value, hue }) => html`<div><dt>${label}</dt><dd class=${hue}>${value}</dd></div>`;

const InDoubt = ({ count, lastReadMs }) => html`<div><dt>${t("In doubt")}</dt>
  <dd class=${count ? "wait" : ""}>${capped(count, shell.count_max)} ${lastReadMs !== null && html`<${LastRead} ms=${lastReadMs} />`}</dd></div>`;

function Content({ panel, inDoubt }) {
  const { figures, rows } = panel;
  const lastReadMs = outdatedSince(panel.last_read_ms);
  if (figures.length === 0) return html`<p class="pad dim">${t("Unknown, because the query failed or timed out.")}</p>`;
  return html`<dl>${figures.map((figure) => html`<${Total} ...${figure} />`)}
      ${inDoubt && html`<${InDoubt} ...${inDoubt} />`}</dl>
    <ul>${rows.map((row) => html`<${Row} row=${row} lastReadMs=${lastReadMs} />`)}
      ${rows.length === 0 && html`<li class="pad dim">${t("No failure was recorded.")}</li>`}</ul>`;
}

// `inDoubt` is read with the menu's badge, so that the two agree. Null leaves it out.
export function WorkPanel({ panel, inDoubt }) {
  // The observer counts the successful commits. Tasks are read without it.
  const isIncomplete = panel.key === "commits" && dataStale.value;
  return html`<section class="card work" data-work=${panel.key}>
    <header><${Icon} name=${panel.icon} /><h2>${panel.title}</h2><span class="dim">${isIncomplete ? t("Incomplete") : t("Last 15 minutes")}</span>
      <${LastRead} ms=${panel.last_read_ms} />
      <div class="r"><a class="link" href=${urlOf(panel.link)}>${t("All names")}</a></div></header>
    <${Content} panel=${panel} inDoubt=${inDoubt} /></section>`;
}
