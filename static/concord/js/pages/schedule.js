// The live list of periodic tasks.
import { signal } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data } from "../boot.js";
import { span } from "../format.js";
import { t } from "../i18n.js";
import { subscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { setUp } from "../parts/dialog.js";
import { TaskState, taskUrl } from "../task/state.js";
import { html, Icon, mount, Time } from "../ui.js";

// Rows keep their places, so that no button moves from under the pointer.
const names = data.schedules.map((row) => row.name);
const schedules = signal(data.schedules);
const moment = (ms) => (ms === null ? "–" : html`<${Time} ms=${ms} format="auto" />`);

function openDialog(id, name) {
  const dialog = document.getElementById(id);
  dialog.querySelector("[name=name]").value = name;
  dialog.querySelector("[data-name]").textContent = name;
  dialog.showModal();
}

const Action = ({ dialog, name, icon, label, denied }) => html`<button class="btn" type="button" aria-haspopup="dialog" aria-controls=${dialog}
  disabled=${denied !== ""} title=${denied || null} onClick=${() => openDialog(dialog, name)}><${Icon} name=${icon} />${label}…</button>`;

function Timetable({ row }) {
  if (row.cron) return html`<span class="mono">${row.cron}</span> <span class="dim">${row.timezone}</span>`;
  return t("every {interval}", { interval: span(row.every_ms) });
}

function LastRun({ row }) {
  if (row.last_state === null) return html`<span class="mono">${moment(row.last_run_ms)}</span>`;
  return html`<a class="link mono" href=${taskUrl(row.last_result_id)}>${moment(row.last_run_ms)}</a> <${TaskState} state=${row.last_state} />`;
}

function NextRun({ row }) {
  if (row.is_paused) return html`<span class="st" data-s="wait"><${Icon} name="pause" />${t("Paused")}</span>`;
  if (row.next_run_ms === null) return html`<span class="dim">${t("Not planned yet")}</span>`;
  return html`<span class="mono">${moment(row.next_run_ms)}</span> ${row.is_overdue && html`<span class="st" data-s="wait"><${Icon} name="warning" />${t("Overdue")}</span>`}`;
}

function Row({ row }) {
  const toggle = row.is_paused ? { dialog: "resume-schedule", icon: "play", label: t("Resume") } : { dialog: "pause-schedule", icon: "pause", label: t("Pause") };
  return html`<tr><td class="main pm"><a class="mono" href=${data.tasks_url + row.list_query}>${row.name}</a>
      ${row.error && html`<p class="err">${row.error}</p>`}
      ${row.unstarted_id && html`<p><a class="link" href=${taskUrl(row.unstarted_id)}>${t("Runs are skipped while an earlier run waits to start.")}</a></p>`}</td>
    <td class="pa"><${Timetable} row=${row} /></td>
    <td class="pa"><span class="ponly">${t("Last run")} </span><${LastRun} row=${row} /></td>
    <td class="pa"><span class="ponly">${t("Next run")} </span><${NextRun} row=${row} /><object-health class="badge" data-schedule=${row.name} /></td>
    <td class="r pa"><${Action} ...${toggle} name=${row.name} denied=${data.denied.pause} /> <${Action} dialog="run" icon="play" label=${t("Run now")} name=${row.name} denied=${data.denied.run} /></td></tr>`;
}

function applyUpdate({ agg }) {
  schedules.value = [...agg.schedules].sort((a, b) => names.indexOf(a.name) - names.indexOf(b.name));
  document.getElementById("needs-scheduler").hidden = !agg.needs_scheduler;
  document.getElementById("empty").hidden = agg.schedules.length > 0;
}

for (const id of ["run", "pause-schedule", "resume-schedule"]) setUp(id);
mount("schedules", () => schedules.value.map((row) => html`<${Row} key=${row.name} row=${row} />`));
subscribe(new Topic("schedule", { onSnap: applyUpdate, onDelta: applyUpdate }));
