// The live list of Django's tasks. Its columns are in `columns/task-results.html`.
import "../shell.js";
import { data } from "../boot.js";
import { now } from "../live/clock.js";
import { liveList } from "../live/list.js";
import { selection } from "../parts/list_controls.js";
import { setUpTaskButtons } from "../task/actions.js";
import { TaskProgress } from "../task/progress.js";
import { TaskState, taskUrl } from "../task/state.js";
import { html } from "../ui.js";

// Sort the newest task first, as the server does.
const before = (a, b) => b.enqueued_us - a.enqueued_us || (a.id < b.id ? 1 : -1);

function badgeOf(row) {
  if (row.is_stopping) return "stopping";
  if (row.has_expired) return "expired";
  return row.was_skipped ? "skipped" : row.state;
}

const derive = (row) => ({
  url: taskUrl(row.id),
  running_ms: row.state === "running" ? Math.max(0, now.value - row.attempted_ms) : null,
});

const widgets = {
  state: ({ row }) => html`<${TaskState} state=${badgeOf(row)} />`,
  progress: ({ row }) => html`<${TaskProgress} bar=${row.progress} isRunning />`,
};

liveList({ idOf: (row) => row.id, before, derive, widgets });
setUpTaskButtons("selected", () => ({ ids: selection.ids.peek().join(" ") }));
setUpTaskButtons("matching", () => ({ matching: data.filter }));
