// The live list of counters.
import "@preact/signals";
import { useRef } from "preact/hooks";
import "../shell.js";
import { shell } from "../boot.js";
import { CounterState } from "../counter/components.js";
import { boundsOf, rateAt, series, stateAt } from "../counter/state.js";
import { duration, number, rate, signed } from "../format.js";
import { t, tn } from "../i18n.js";
import { now } from "../live/clock.js";
import { dataNow, dataStale } from "../live/freshness.js";
import { liveList } from "../live/list.js";
import { Spark } from "../parts/chart.js";
import { counterUrl, html } from "../ui.js";

const RANKS = { disputed: 0, deleted: 2 };
const rank = (row) => RANKS[stateAt(row, row.changed, shell)] ?? 1;

// Sort disputed counters first and deleted ones last, then by name, as the server does.
function before(a, b) {
  if (rank(a) !== rank(b)) return rank(a) - rank(b);
  if (a.name !== b.name) return a.name < b.name ? -1 : 1;
  return a.id < b.id ? -1 : 1;
}

const Last = ({ row }) => row.last === null ? html`<span class="dim">${t("none recorded")}</span>`
  : html`<span class="mono">${signed(row.last.after - row.last.before)}</span> <span class="dim">(${t("{duration} ago", { duration: duration(now.value - row.changed) })})</span>`;

// Flash only states that need attention. Otherwise a busy list would flash constantly.
const FLASHING_STATES = new Set(["disputed", "unknown"]);

function Row({ source }) {
  const row = source.value;
  const state = stateAt(row, dataNow(), shell);
  const previousState = useRef(state);
  const loud = previousState.current !== state && FLASHING_STATES.has(state);
  if (previousState.current !== state && !loud) previousState.current = state;
  const by = row.last === null ? "" : row.last.actor || row.last.node;
  return html`<tr data-id=${row.id}>
    <td class="pm main"><a class="mono strong" href=${counterUrl(row.id)} title=${row.name}>${row.name}</a>${row.shards > 1 && html` <span class="under">${tn("{count} shard", "{count} shards", row.shards)}</span>`}</td>
    <td class="ps"><span class=${loud ? "flash" : ""}><${CounterState} state=${state} /></span></td>
    <td class="r pb mono strong">${number(row.value)}</td>
    <td class="pa"><${Last} row=${row} /></td>
    <td class="cut mono who" title=${by}>${by}</td>
    <td class="sparkc"><${Spark} values=${series(row.rates, dataNow()).map(([, count]) => count)} /></td>
    <td class="r mono">${dataStale.value ? "–" : rate(rateAt(row.rates, now.value))}</td>
    <td class="r mono">${boundsOf(row, number) || html`<span class="dim">–</span>`}</td>
    <td><span class="tag line">${row.store}</span></td></tr>`;
}

liveList({ idOf: (row) => row.id, before, Row });
