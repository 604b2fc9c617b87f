// The charts of every primitive in use.
import "../shell.js";
import { HistoryCharts } from "../parts/history_chart.js";
import { mount } from "../ui.js";

mount("history", HistoryCharts);
