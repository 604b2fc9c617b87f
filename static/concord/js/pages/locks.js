// The live list of locks.
import "@preact/signals";
import { useRef } from "preact/hooks";
import "../shell.js";
import { span } from "../format.js";
import { t, tp } from "../i18n.js";
import { liveList } from "../live/list.js";
import { setUpBulkRelease } from "../lock/bulk_release.js";
import { KINDS, Lease, LockState, stateNow } from "../lock/components.js";
import { html, lockUrl } from "../ui.js";

// Waiter counts change constantly, and rows that keep moving cannot be read.
const ARRANGE_MS = 1000;

const rank = (row) => (row.disputed ? 0 : row.holding || row.waiting ? 1 : 2);

// Sort as the server does: disputed locks and then those in use by the most waiters and by name,
// then free ones by their last use.
function before(a, b) {
  if (rank(a) !== rank(b)) return rank(a) - rank(b);
  if (rank(a) === 2) return b.changed - a.changed || (a.id < b.id ? -1 : 1);
  if (a.waiting !== b.waiting) return b.waiting - a.waiting;
  if (a.name !== b.name) return a.name < b.name ? -1 : 1;
  return a.id < b.id ? -1 : 1;
}

const Holder = ({ row }) => {
  if (row.holding === 0) return html`<span class="dim">${t("no holder")}</span>`;
  const more = row.holding > 1 ? ` +${row.holding - 1}` : "";
  return html`<span class="mono" title=${row.owner} data-tokens=${row.tokens?.join(",")}>${row.owner}${more}</span>`;
};

const Queue = ({ row }) => row.waiting === 0 ? html`<span class="dim">${tp("waiters", "none")}</span>`
  : t("{count} waiting, next {owner}", { count: html`<b class="strong num">${row.waiting}</b>`, owner: html`<span class="mono">${row.next}</span>` });

// Flash only states that need attention. Otherwise a busy list would flash constantly.
const FLASHING_STATES = new Set(["disputed", "unknown"]);

function Row({ source }) {
  const row = source.value;
  const state = stateNow(row);
  const previousState = useRef(state);
  const loud = previousState.current !== state && FLASHING_STATES.has(state);
  if (previousState.current !== state && !loud) previousState.current = state;
  return html`<tr data-id=${row.id}>
    <td class="pm main"><a class="mono strong" href=${lockUrl(row.id)} title=${row.name}>${row.name}</a>${row.kind !== "lock" && html` <span class="under">${KINDS[row.kind]}</span>`}</td>
    <td class="ps"><span class=${loud ? "flash" : ""}><${LockState} row=${row} state=${state} /></span></td>
    <td class="pa who"><${Holder} row=${row} /></td>
    <td class="mono"><span class=${row.holding ? "" : "dim"}>${row.token}</span></td>
    <td><${Lease} until=${row.until} lease=${row.lease} state=${state} holding=${row.holding} /></td>
    <td class="cut pb"><${Queue} row=${row} /></td>
    <td class="r mono">${row.p95 === null ? html`<span class="dim">–</span>` : span(row.p95)}</td>
    <td><span class="tag line">${row.store}</span></td></tr>`;
}

liveList({ idOf: (row) => row.id, before, Row, arrangeMs: ARRANGE_MS });
setUpBulkRelease();
