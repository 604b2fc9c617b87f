// The overview's figures. Rates are unknown while the data is stale.
import { shell } from "../boot.js";
import { capped, duration, figure, micros, number } from "../format.js";
import { t, tp } from "../i18n.js";
import { dataNow, dataStale } from "../live/freshness.js";
import { Spark } from "../parts/chart.js";
import { html, Icon } from "../ui.js";

const UNKNOWN = "–";
const BUCKET_S = 5;
const RECENT = 2;
// The columns of a rate bucket.
const [BEGUN, COMMITTED, ABORTED, DECIDE_SUM, DECIDE_MAX, WINDOWS] = [1, 2, 3, 4, 5, 6];

const sum = (rates, column) => rates.reduce((total, rate) => total + rate[column], 0);
const decisions = (rates) => sum(rates, COMMITTED) + sum(rates, ABORTED);

const Stat = ({ icon, label, value, unit, note, spark, hue = "" }) => html`<div class="stat">
  <dt>${icon && html`<${Icon} name=${icon} />`}${label}</dt><dd class=${`v ${hue}`}>${value}${unit && value !== UNKNOWN && html`<small>${unit}</small>`}</dd>
  ${spark && html`<${Spark} values=${spark} hue=${hue} />`}<dd class="s">${note}</dd></div>`;

function RateStat({ label, rates, column }) {
  const rate = sum(rates.slice(-RECENT), column) / (RECENT * BUCKET_S);
  return html`<${Stat} label=${label} value=${dataStale.value ? UNKNOWN : figure(rate)} unit=${t("/s")} spark=${rates.map((each) => each[column])}
    note=${dataStale.value ? t("no current data") : t("{count} in 5 min", { count: number(sum(rates, column)) })} />`;
}

function DecideStat({ rates }) {
  const recent = rates.slice(-RECENT);
  const isKnown = !dataStale.value && decisions(recent) > 0;
  const longest = number(Math.max(0, ...recent.map((rate) => rate[DECIDE_MAX])));
  const otherwise = dataStale.value ? t("no current data") : t("no decisions in 10 s");
  return html`<${Stat} label=${t("Time to decide")} value=${isKnown ? figure(sum(recent, DECIDE_SUM) / decisions(recent)) : UNKNOWN} unit=${t("ms")}
    note=${isKnown ? t("mean; longest {longest} ms", { longest }) : otherwise} spark=${rates.map((rate) => rate[DECIDE_SUM] / (decisions([rate]) || 1))} />`;
}

export const TransactionStats = ({ rates, doubt }) => html`
  <${RateStat} label=${tp("rate", "Started")} rates=${rates} column=${BEGUN} />
  <${RateStat} label=${t("Committed")} rates=${rates} column=${COMMITTED} />
  <${RateStat} label=${t("Aborted")} rates=${rates} column=${ABORTED} />
  <${DecideStat} rates=${rates} />
  <${Stat} icon="doubt" label=${t("In doubt")} value=${capped(doubt.count, shell.count_max)} hue=${doubt.count ? "wait" : ""}
    note=${doubt.oldest_ms === null ? t("prepared and undecided for over 1 s") : t("oldest {duration}", { duration: duration(dataNow() - doubt.oldest_ms) })} />`;

// The histogram of the time from a decision until all branches had applied it.
export function Windows({ rates }) {
  const counts = shell.labels.windows.map((label, i) => [label, sum(rates, WINDOWS + i)]);
  const all = Math.max(1, counts.reduce((total, [, count]) => total + count, 0));
  return html`<table class="t ph2"><tbody>${counts.map(([label, count]) => html`<tr key=${label}><td class="main pm">${label}</td>
    <td class="cut"><svg width="100%" height="10" viewBox="0 0 100 10" preserveAspectRatio="none" aria-hidden="true"><rect class="f-ok" width=${(count / all) * 100} height="10" /></svg></td>
    <td class="num r">${figure((count / all) * 100)} %</td><td class="num r ps">${number(count)}</td></tr>`)}</tbody></table>`;
}

const FORMATS = { count: number, capped: (value) => capped(value, shell.count_max), micros, rate: (value) => t("{rate}/s", { rate: figure(value) }), percent: (value) => `${figure(value)} %` };

function Figure({ label, value, unit, alarm }) {
  const isUnknown = value === null || (dataStale.value && !["count", "capped"].includes(unit));
  return html`<div data-s=${value ? alarm : ""}><dt>${label}</dt><dd>${isUnknown ? UNKNOWN : FORMATS[unit](value)}</dd></div>`;
}

export const FigureGroup = ({ group }) => html`<a class="vt figure-group" data-group=${group.page} href=${shell[group.page]}>
  <h2><${Icon} name=${group.icon} />${group.title}</h2><dl>${group.figures.map((each) => html`<${Figure} ...${each} />`)}</dl></a>`;

export const Panel = ({ panel }) => html`<section class="vt panel-tile"><h2>${panel.title}</h2><dl>
  ${panel.rows.map((row) => html`<div data-s=${row.state}><dt>${row.label}</dt><dd>${row.value}</dd></div>`)}</dl></section>`;
