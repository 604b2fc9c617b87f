// The live list of Celery tasks. Its columns are in `columns/celery-tasks.html`.
import "../shell.js";
import { data } from "../boot.js";
import { liveList } from "../live/list.js";
import { selection } from "../parts/list_controls.js";
import { setUpTaskButtons } from "../task/actions.js";
import { TaskState, taskUrl } from "../task/state.js";
import { html } from "../ui.js";

// Sort the newest message first, as the server does.
const before = (a, b) => b.created_us - a.created_us || (a.id < b.id ? 1 : -1);
const derive = (row) => ({ url: taskUrl(row.task_id) });
const widgets = { state: ({ row }) => html`<${TaskState} state=${row.shown_state} />` };

liveList({ idOf: (row) => row.id, before, derive, widgets });
setUpTaskButtons("selected", () => ({ ids: selection.ids.peek().join(" ") }));
setUpTaskButtons("matching", () => ({ matching: data.filter }));
