// The live list of transactions.
import "@preact/signals";
import { useRef } from "preact/hooks";
import "../shell.js";
import { duration } from "../format.js";
import { t, tp } from "../i18n.js";
import { dataNow } from "../live/freshness.js";
import { liveList } from "../live/list.js";
import { transactionUrl, Gid, html, Phase, State, stateAt, Time } from "../ui.js";

// Sort unfinished transactions from oldest, then finished ones from newest, as the server does.
function before(a, b) {
  const unfinished = (a.ended === null) - (b.ended === null);
  if (unfinished !== 0) return -unfinished;
  const time = a.ended === null ? a.begun - b.begun : b.begun - a.begun;
  return time || (a.gid < b.gid ? -1 : 1);
}

const OUTCOMES = { committed: ["ok", tp("outcome", "commit")], aborted: ["mid", tp("outcome", "abort")] };

function Row({ source }) {
  const row = source.value;
  const moment = row.ended ?? dataNow();
  const state = row.ended === null ? stateAt(row, moment) : row.state;
  const [hue, outcome] = OUTCOMES[row.outcome] ?? ["dim", t("none yet")];
  const stuck = row.stuck_at !== null && moment >= row.stuck_at;
  const first = useRef(state);
  // Most transactions finish within a second. Flash only the changes of slower ones.
  if (first.current !== state) first.current = moment - row.begun > 1000 ? null : state;
  return html`<tr data-id=${row.gid}>
    <td class="ps"><span key=${state} class=${first.current === null ? "flash" : ""}><${State} state=${state} /></span></td>
    <td class="pm"><a href=${transactionUrl(row.gid)}><${Gid} gid=${row.gid} /></a><span class="mono phone-name">${row.name}</span></td>
    <td class="name" title=${row.name}><span class="mono">${row.name}</span></td>
    <td class="pa"><${Phase} marks=${row.marks} doubt=${state === "in_doubt"} label=${row.summary} /></td>
    <td class="cut" title=${row.summary}>${stuck && html`<b class="wait">${t("Stuck")}</b> `}<span class=${row.ended === null ? "" : "dim"}>${row.summary}</span></td>
    <td class="r pb mono">${duration(moment - row.begun)}</td>
    <td><span class=${hue}>${outcome}</span></td>
    <td class="mono"><${Time} ms=${Math.floor(row.begun)} format="auto" /></td></tr>`;
}

liveList({ idOf: (row) => row.gid, before, Row });
