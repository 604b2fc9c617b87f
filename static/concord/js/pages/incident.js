// One incident, with the charts of its time.
import "../shell.js";
import { data } from "../boot.js";
import { followIncident } from "../history/incident_updates.js";
import { setUpLossDialogs } from "../history/loss_dialogs.js";
import { Command } from "../parts/copy.js";
import { HistoryCharts } from "../parts/history_chart.js";
import { setUpTaskButtons } from "../task/actions.js";
import { html, mount } from "../ui.js";

mount("history", () => html`<${HistoryCharts} range=${data.range} />`);
if (data.command) mount("command", () => html`<${Command} text=${data.command} />`);
if (data.is_open) followIncident();
setUpLossDialogs();
setUpTaskButtons("matching", () => ({ matching: data.celery_filter }));
