// The history charts of one primitive, one queue or cache, or every primitive in use.
import { useLayoutEffect, useState } from "preact/hooks";
import { shell } from "../boot.js";
import { GROUPS, compactCharts } from "../history/definitions.js";
import { Key, Plot, describeIntervention, pointStart } from "../history/plot.js";
import { QueueLink, RangePicker, currentQueue, currentRange, rangeKey, rangeUrl } from "../history/range.js";
import { t, tn } from "../i18n.js";
import { subscribe, unsubscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { html, Icon, objectUrl, Time } from "../ui.js";

const HOUR_MS = 3_600_000;
const COMPACT_CHARTS = 3;

// Return the latest content of a topic. After a change of topic, the old content stays until the
// new one arrives, so that the page does not jump.
function useTopic(name) {
  const [state, setState] = useState({ name: null, data: null, error: null });
  useLayoutEffect(() => {
    let isWaiting = true;
    const show = ([data]) => {
      isWaiting = false;
      setState({ name, data: data ?? null, error: data ? null : t("This range cannot be shown.") });
    };
    // Request the first data directly: the feed has to start up first, or wait for its next poll.
    // `_preload_charts.html` has already requested the same URL.
    fetch(`${shell.history}charts.json?topic=${encodeURIComponent(name)}`)
      .then((response) => response.json())
      .then(({ rows }) => isWaiting && rows.length > 0 && show(rows))
      .catch(() => {}); // the feed delivers the data or the error
    subscribe(new Topic(name, {
      onSnap: (frame) => show(frame.rows),
      onDelta: (frame) => show(frame.up),
      onError: (error) => setState({ name, data: null, error }),
    }));
    return () => {
      isWaiting = false;
      unsubscribe(name);
    };
  }, [name]);
  return { ...state, isLoading: state.name !== name };
}

function describeStep(ms) {
  if (ms < 60_000) return tn("One point per {count} second", "One point per {count} seconds", ms / 1000);
  if (ms < HOUR_MS) return tn("One point per {count} minute", "One point per {count} minutes", ms / 60_000);
  return tn("One point per {count} hour", "One point per {count} hours", ms / HOUR_MS);
}

// A <details> whose content is rendered only while it is open.
function Disclosure({ summary, content }) {
  const [isOpen, setOpen] = useState(false);
  return html`<details onToggle=${(event) => setOpen(event.target.open)}><summary>${summary}</summary>${isOpen && content()}</details>`;
}

// The points of `plots` that have any value, newest first.
function ValueTable({ plots, data, title }) {
  const columns = plots.flatMap(({ chart, series }) => chart.lines.map(({ name, label }) => ({ label, chart, values: series[name] })));
  const indexes = [...columns[0].values.keys()].filter((i) => columns.some(({ values }) => values[i] != null)).reverse();
  return html`<div class="hist-table" tabindex="0" role="region" aria-label=${t("Values of {title}", { title })}><table class="t">
    <thead><tr><td></td>${plots.map(({ chart }) => html`<th scope="colgroup" class="r" colspan=${chart.lines.length}>${chart.title}</th>`)}</tr>
      <tr><th scope="col">${t("Time")}</th>${columns.map(({ label }) => html`<th scope="col" class="r">${label}</th>`)}</tr></thead>
    <tbody>${indexes.map((i) => html`<tr><td class="mono"><${Time} ms=${pointStart(data, i)} format="date" /></td>
      ${columns.map(({ chart, values }) => html`<td class="r mono">${values[i] == null ? "–" : chart.format(values[i])}</td>`)}</tr>`)}</tbody></table></div>`;
}

function MarkerList({ data }) {
  const markers = [
    ...data.incidents.map((each) => ({ at: each.started_ms, url: `${shell.incidents}${each.id}/`, text: each.title, hue: each.status === "down" ? "bad" : "wait" })),
    ...data.interventions.map((each) => ({ at: each.at_ms, url: each.key ? objectUrl(each.object, each.key) : undefined, text: describeIntervention(each), hue: "accent" })),
  ].sort((a, b) => b.at - a.at);
  return html`<ul class="hist-markers">${markers.map(({ at, url, text, hue }) => html`<li>
      <${Key} hue=${hue} dashed=${hue === "accent"} /><${Time} ms=${at} format="auto" /><a class="link" href=${url}>${text}</a></li>`)}
    ${data.has_more_markers && html`<li class="dim">${t("Only the newest are marked. Choose a shorter range to see the others.")}</li>`}</ul>`;
}

function Markers({ data }) {
  if (data.incidents.length + data.interventions.length === 0) return null;
  const summary = html`<span class="lg">
    <span><i class="hist-key band"></i>${tn("{count} incident", "{count} incidents", data.incidents.length)}</span>
    <span><${Key} hue="accent" dashed />${tn("{count} intervention", "{count} interventions", data.interventions.length)}</span></span>`;
  return html`<${Disclosure} summary=${summary} content=${() => html`<${MarkerList} data=${data} />`} />`;
}

const PlotGrid = ({ plots, data }) => html`<div class="hist-grid">${plots.map((plot) => html`<${Plot} key=${plot.chart.id} ...${plot} data=${data} />`)}</div>`;

function Plots({ data, group, title }) {
  const plots = GROUPS[group].charts.map((chart) => ({ chart, series: data.series[group] }));
  return html`<${PlotGrid} plots=${plots} data=${data} />
    <${Disclosure} summary=${t("Values as a table")} content=${() => html`<${ValueTable} plots=${plots} data=${data} title=${title} />`} />`;
}

function QueuePlots({ range, queue }) {
  const { data, error, isLoading } = useTopic(`history:${range} celery ${queue}`);
  if (error) return html`<p class="pad bad" role="alert">${error}</p>`;
  if (isLoading) return html`<p class="hist-loading dim"><${Icon} name="glass" />${t("Loading the history…")}</p>`;
  return html`<${Plots} group="celery" data=${data} title=${queue} />`;
}

// The charts of all Celery queues together, or of the one that the URL names as `?queue=`.
function CeleryCard({ data, range }) {
  const queue = currentQueue();
  const { title } = GROUPS.celery;
  const names = [...new Set(["", ...data.celery_queues, queue])];
  return html`<section class="card" data-group="celery">
    <header><h2>${title}</h2><div class="seg" role="group" aria-label=${t("Queue")}>
      ${names.map((name) => html`<${QueueLink} key=${name} name=${name}><span title=${name}>${name || t("All queues")}</span><//>`)}</div></header>
    ${queue ? html`<${QueuePlots} range=${rangeKey(range)} queue=${queue} />` : html`<${Plots} group="celery" data=${data} title=${title} />`}</section>`;
}

const GroupCard = ({ data, group }) => html`<section class="card" data-group=${group}>
  <header><h2>${GROUPS[group].title}</h2></header><${Plots} group=${group} data=${data} title=${GROUPS[group].title} /></section>`;

const compactPlots = (data, hasOnlyTasks) => Object.entries(compactCharts(hasOnlyTasks))
  .filter(([group]) => group in data.series)
  .slice(0, COMPACT_CHARTS)
  .map(([group, chart]) => ({ chart, series: data.series[group] }));

// `group` is a key of GROUPS; without it, every primitive in use is shown. `object` is the key of
// one queue or cache. `range` applies if the URL has none. `compact` shows one row of charts,
// in which `hasOnlyTasks` labels the queues' messages as tasks.
export function HistoryCharts({ group = "all", object = "", range: fallback = "auto", compact = false, hasOnlyTasks = false, title = t("History") }) {
  const { range, error: rangeError } = currentRange(fallback);
  const { data, error, isLoading } = useTopic(`history:${rangeKey(range)} ${group}${object && ` ${object}`}`);
  const groups = Object.keys(data?.series ?? {});
  const hasCardPerGroup = group === "all" && !compact;
  const shown = data ? { from: data.from_ms, to: data.to_ms } : { from: Date.now() - HOUR_MS, to: Date.now() };
  return html`<div class=${compact ? "hist stack compact" : "hist stack"} aria-busy=${isLoading}>
    <section class="card">
      <header><h2>${hasCardPerGroup ? t("Time range") : title}</h2>
        ${data && html`<span class="hist-step dim">${describeStep(data.step_ms)}</span>`}
        ${compact && html`<a class="link" href=${rangeUrl(range, shell.history)}>${t("All charts")}</a>`}
        <${RangePicker} range=${range} fallback=${fallback} shown=${shown} /></header>
      ${[rangeError, error].filter(Boolean).map((text) => html`<p class="pad bad" role="alert">${text}</p>`)}
      ${!data && !error && html`<p class="hist-loading dim"><${Icon} name="glass" />${t("Loading the history…")}</p>`}
      ${data && groups.length === 0 && html`<p class="pad dim">${t("No history yet. The observer records it while transactions, locks, counters, queues or caches are in use.")}</p>`}
      ${groups.length > 0 && compact && html`<${PlotGrid} plots=${compactPlots(data, hasOnlyTasks)} data=${data} />`}
      ${groups.includes(group) && html`<${Plots} group=${group} data=${data} title=${title} />`}
      ${data && !compact && html`<${Markers} data=${data} />`}
    </section>
    ${hasCardPerGroup && groups.map((name) => html`<${name === "celery" ? CeleryCard : GroupCard} key=${name} group=${name} data=${data} range=${range} />`)}
  </div>`;
}
