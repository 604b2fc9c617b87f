// The live list of queues.
import "@preact/signals";
import { useRef } from "preact/hooks";
import "../shell.js";
import { number } from "../format.js";
import { t } from "../i18n.js";
import { liveList } from "../live/list.js";
import { ageOf, Count, Flow, Oldest, QueueState, rateOf, formatRate, stateNow } from "../queue/components.js";
import { html, queueUrl } from "../ui.js";

const ARRANGE_MS = 1000;

// Sort queues that need attention first, then by name, as the server does.
function before(a, b) {
  if (a.rank !== b.rank) return a.rank - b.rank;
  if (a.name !== b.name) return a.name < b.name ? -1 : 1;
  return a.id < b.id ? -1 : 1;
}

// Flash only states that need attention.
const FLASHING_STATES = new Set(["disputed", "unknown", "failing", "dead", "paused", "backing_up"]);
const HUES = { backing_up: "wait", disputed: "bad", failing: "bad" };

function Row({ source }) {
  const row = source.value;
  const state = stateNow(row);
  const previousState = useRef(state);
  const loud = previousState.current !== state && FLASHING_STATES.has(state);
  if (previousState.current !== state && !loud) previousState.current = state;
  return html`<tr data-id=${row.id}>
    <td class="pm main cut"><a class="mono strong" href=${queueUrl(row.store, row.name)} title=${row.name}>${row.name}</a></td>
    <td class="ps"><span class=${loud ? "flash" : ""}><${QueueState} state=${state} /></span></td>
    <${Count} value=${row.ready} extra="pb" name=${t("Ready")} /><${Count} value=${row.counts || row.in_flight ? row.in_flight : null} /><${Count} value=${row.delayed} />
    <${Count} value=${row.dead} extra=${row.dead ? "deadn" : ""} />
    <td class=${`r mono ${ageOf(row) === null ? "z" : ""}`.trim()}><${Oldest} row=${row} /></td>
    <td class="flowc"><${Flow} row=${row} hue=${HUES[state] ?? ""} /></td>
    <td class="r mono">${formatRate(rateOf(row.came))} / ${formatRate(rateOf(row.acked))}</td>
    <td class="pa"><span class="tag line">${row.store}</span>${row.dead > 0 && html`<span class="ponly deadn"> ${t("Dead letters")} ${number(row.dead)}</span>`}</td></tr>`;
}

liveList({ idOf: (row) => row.id, before, Row, arrangeMs: ARRANGE_MS });
