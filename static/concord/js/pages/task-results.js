// The live list of Django's tasks.
import "@preact/signals";
import "../shell.js";
import { data } from "../boot.js";
import { span } from "../format.js";
import { t } from "../i18n.js";
import { now } from "../live/clock.js";
import { liveList } from "../live/list.js";
import { selection } from "../parts/list_controls.js";
import { setUpTaskButtons } from "../task/actions.js";
import { TaskProgress } from "../task/progress.js";
import { TaskState, taskUrl } from "../task/state.js";
import { html, Time } from "../ui.js";

// Sort the newest task first, as the server does.
const before = (a, b) => b.enqueued_us - a.enqueued_us || (a.id < b.id ? 1 : -1);
const moment = (ms) => (ms === null ? "–" : html`<${Time} ms=${ms} format="auto" />`);

// The age of a running task, or when a scheduled or retrying one is due.
function Timing({ row }) {
  const note = (text) => html`<span class="task-note">${text}</span>`;
  if (row.state === "running") return note(t("for {age}", { age: span(Math.max(0, now.value - row.attempted_ms)) }));
  if (row.due_ms === null) return null;
  const time = moment(row.due_ms);
  return note(row.state === "retrying" ? t("next attempt {time}", { time }) : t("due {time}", { time }));
}

function badgeOf(row) {
  if (row.is_stopping) return "stopping";
  return row.was_skipped ? "skipped" : row.state;
}

// Mirrors the block `row` of `task-results.html`.
function Row({ source }) {
  const row = source.value;
  return html`<tr data-id=${row.id}>
    <td class="ps"><${TaskState} state=${badgeOf(row)} /><${Timing} row=${row} /></td>
    <td class="main pm"><a class="mono" href=${taskUrl(row.id)} title=${row.task}><bdi>${row.task}</bdi></a>${row.error && html`<span class="task-error" title=${row.error}>${row.error}</span>`}${row.progress && html`<${TaskProgress} bar=${row.progress} isRunning />`}</td>
    <td class="mono pa" title=${row.arguments}>${row.arguments ?? html`<span class="dim">${t("encrypted or too long")}</span>`}</td>
    <td class="mono task-queue">${row.queue}</td>
    <td class="r mono">${row.attempts}</td>
    <td class="mono pb">${moment(row.enqueued_us / 1000)}</td>
    <td class="mono">${moment(row.started_ms)}</td>
    <td class="mono">${moment(row.finished_ms)}</td>
    <td class="r mono">${row.duration_ms === null ? "–" : span(row.duration_ms)}</td></tr>`;
}

liveList({ idOf: (row) => row.id, before, Row, liveCounts: data.live_counts });
setUpTaskButtons("selected", () => ({ ids: selection.ids.peek().join(" ") }));
setUpTaskButtons("matching", () => ({ matching: data.filter }));
