// The health headline and the list of problems. Mirrors `overview.html`.
import { shell } from "../boot.js";
import { duration } from "../format.js";
import { t, tn } from "../i18n.js";
import { now } from "../live/clock.js";
import { health } from "../live/health.js";
import { Command } from "../parts/copy.js";
import { html, Icon, objectUrl, problemUrl, tail } from "../ui.js";

function summarize({ status, problems, processes_confirmed, awaits_evidence }) {
  if (status === "unknown" && awaits_evidence) return t("The records have not caught up yet, so a problem could be hidden.");
  if (status === "unknown") return t("This page receives no current status from its server. Check the web process and the coordinator's database.");
  if (status === "ok" && !processes_confirmed) return t("Not every needed process has confirmed that it is running.");
  if (status === "ok") return t("The needed processes are running, the servers respond, and no violation of a guarantee is open.");
  return status === "down"
    ? tn("Some work is not getting done. There is {count} problem.", "Some work is not getting done. There are {count} problems.", problems.length)
    : tn("{count} problem needs attention.", "{count} problems need attention.", problems.length);
}

export function Headline() {
  const { status, headline } = health.value;
  const [, icon, hue] = shell.labels.health[status];
  return html`<div class="health" data-s=${hue}><${Icon} name=${icon} />
    <div><h1 data-health=${status} aria-live="polite">${headline}</h1><p>${summarize(health.value)}</p></div></div>`;
}

const Affected = ({ objects }) => html`<ul class="affected" aria-label=${t("Affected objects")}>${objects.map(({ kind, key, name }) => html`<li key=${kind + key}>
  <a href=${objectUrl(kind, key)} title=${name}><span>${name}</span>${kind === "transaction" && html` <b>${tail(key)}</b>`}</a></li>`)}</ul>`;

// The time is that of the problem, whose severity may have changed since.
function Problem({ problem }) {
  const { cause, status, title, since, effect, affected, fix, command, link } = problem;
  const [label, icon, hue] = status === "ok" ? [t("Notice"), "info", "idle"] : shell.labels.health[status];
  return html`<li class="problem" data-cause=${cause} data-s=${hue}><${Icon} name=${icon} />
    <div class="what"><header><h2>${title}</h2><span class="st" data-s=${hue}>${label}</span>
      ${since !== null && html`<time datetime=${new Date(since).toISOString()} title=${new Date(since).toISOString()}>${t("began {duration} ago", { duration: duration(now.value - since) })}</time>`}</header>
      <p>${effect}</p>${affected.length > 0 && html`<${Affected} objects=${affected} />`}</div>
    <div class="fix"><p>${fix}</p>${command && html`<${Command} text=${command} />`}${link && html`<a class="btn" href=${problemUrl(link)}>${link.label}</a>`}</div></li>`;
}

export const Problems = () => [...health.value.problems, ...health.value.notices]
  .map((problem) => html`<${Problem} key=${`${problem.cause} ${problem.subject}`} problem=${problem} />`);
