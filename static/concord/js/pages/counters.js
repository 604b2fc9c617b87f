// The live list of counters. Its columns are in `columns/counters.html`.
import "../shell.js";
import { shell } from "../boot.js";
import { CounterState } from "../counter/components.js";
import { boundsOf, rateAt, series, stateAt } from "../counter/state.js";
import { number } from "../format.js";
import { dataNow } from "../live/freshness.js";
import { liveList } from "../live/list.js";
import { Spark } from "../parts/chart.js";
import { Flash } from "../parts/flash.js";
import { counterUrl, html } from "../ui.js";

const RANKS = { disputed: 0, deleted: 2 };
const rank = (row) => RANKS[stateAt(row, row.changed, shell)] ?? 1;

// Sort disputed counters first and deleted ones last, then by name, as the server does.
function before(a, b) {
  if (rank(a) !== rank(b)) return rank(a) - rank(b);
  if (a.name !== b.name) return a.name < b.name ? -1 : 1;
  return a.id < b.id ? -1 : 1;
}

const derive = (row) => ({
  url: counterUrl(row.id),
  state: stateAt(row, dataNow(), shell),
  rate: rateAt(row.rates, dataNow()),
  bounds: boundsOf(row, number),
});

const FLASHING_STATES = new Set(["disputed", "unknown"]);

const widgets = {
  state: ({ row }) => html`<${Flash} state=${row.state} isNotable=${FLASHING_STATES.has(row.state)}><${CounterState} state=${row.state} /><//>`,
  spark: ({ row }) => html`<${Spark} values=${series(row.rates, dataNow()).map(([, count]) => count)} />`,
};

liveList({ idOf: (row) => row.id, before, derive, widgets });
