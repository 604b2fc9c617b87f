// The live list of transactions. Its columns are in `columns/transactions.html`.
import "../shell.js";
import { dataNow } from "../live/freshness.js";
import { liveList } from "../live/list.js";
import { Flash } from "../parts/flash.js";
import { transactionUrl, html, Phase, State, stateAt } from "../ui.js";

// Sort unfinished transactions from oldest, then finished ones from newest, as the server does.
function before(a, b) {
  const unfinished = (a.ended === null) - (b.ended === null);
  if (unfinished !== 0) return -unfinished;
  const time = a.ended === null ? a.begun - b.begun : b.begun - a.begun;
  return time || (a.gid < b.gid ? -1 : 1);
}

function derive(row) {
  const moment = row.ended ?? dataNow();
  const begun = Math.floor(row.begun) || null; // 0 if its first event was lost
  return {
    url: transactionUrl(row.gid),
    state: row.ended === null ? stateAt(row, moment) : row.state,
    begun_ms: begun,
    age_ms: begun === null ? null : moment - begun,
    is_heuristic: row.state === "heuristic",
    is_stuck: row.stuck_at !== null && moment >= row.stuck_at,
  };
}

const widgets = {
  // Most transactions finish within a second. Flash only the changes of slower ones.
  state: ({ row }) => html`<${Flash} state=${row.state} isNotable=${row.age_ms > 1000}><${State} state=${row.state} /><//>`,
  phase: ({ row }) => html`<${Phase} marks=${row.marks} doubt=${row.state === "in_doubt"} label=${row.summary} />`,
};

liveList({ idOf: (row) => row.gid, before, derive, widgets });
