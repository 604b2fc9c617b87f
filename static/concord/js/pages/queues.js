// The live list of queues. Its columns are in `columns/queues.html`.
import "../shell.js";
import { liveList } from "../live/list.js";
import { Flash } from "../parts/flash.js";
import { ageOf, Flow, QueueState, rateOf, stateNow } from "../queue/components.js";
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

const derive = (row) => ({
  url: queueUrl(row.store, row.name),
  state: stateNow(row),
  oldest_age_ms: ageOf(row),
  in_rate: rateOf(row.came),
  out_rate: rateOf(row.acked),
});

const widgets = {
  state: ({ row }) => html`<${Flash} state=${row.state} isNotable=${FLASHING_STATES.has(row.state)}><${QueueState} state=${row.state} /><//>`,
  flow: ({ row }) => html`<${Flow} row=${row} hue=${HUES[row.state] ?? ""} />`,
};

liveList({ idOf: (row) => row.id, before, derive, widgets, arrangeMs: ARRANGE_MS });
