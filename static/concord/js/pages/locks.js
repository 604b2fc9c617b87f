// The live list of locks. Its columns are in `columns/locks.html`.
import "../shell.js";
import { dataNow } from "../live/freshness.js";
import { liveList } from "../live/list.js";
import { setUpBulkRelease } from "../lock/bulk_release.js";
import { Lease, LockState, stateNow } from "../lock/components.js";
import { Flash } from "../parts/flash.js";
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

function derive(row) {
  const state = stateNow(row);
  const isHeld = state !== "unknown" && !row.gap && row.since != null && row.until > dataNow();
  return {
    url: lockUrl(row.id),
    state,
    held_ms: isHeld ? dataNow() - row.since : null,
    token_list: row.tokens?.join(","),
  };
}

const FLASHING_STATES = new Set(["disputed", "unknown"]);

const widgets = {
  state: ({ row }) => html`<${Flash} state=${row.state} isNotable=${FLASHING_STATES.has(row.state)}><${LockState} row=${row} state=${row.state} /><//>`,
  lease: ({ row }) => html`<${Lease} until=${row.until} lease=${row.lease} state=${row.state} holding=${row.holding} />`,
};

liveList({ idOf: (row) => row.id, before, derive, widgets, arrangeMs: ARRANGE_MS });
setUpBulkRelease();
