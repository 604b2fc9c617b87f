// The overview's figures. Rates are unknown while the data is stale.
import { shell } from "../boot.js";
import { capped, figure, micros, number } from "../format.js";
import { t } from "../i18n.js";
import { dataStale } from "../live/freshness.js";
import { html, Icon } from "../ui.js";
import { LastRead, outdatedSince } from "./last_read.js";

const UNKNOWN = "–";
const FORMATS = { count: number, capped: (value) => capped(value, shell.count_max), micros, rate: (value) => t("{rate}/s", { rate: figure(value) }), percent: (value) => `${figure(value)} %` };

function Figure({ label, value, unit, alarm }) {
  const isUnknown = value === null || (dataStale.value && !["count", "capped"].includes(unit));
  return html`<div data-s=${value ? alarm : ""}><dt>${label}</dt><dd>${isUnknown ? UNKNOWN : FORMATS[unit](value)}</dd></div>`;
}

export const FigureGroup = ({ group }) => html`<a class="vt figure-group" data-group=${group.page} href=${shell[group.page]}>
  <header><h2><${Icon} name=${group.icon} />${group.title}</h2><${LastRead} ms=${group.last_read_ms} /></header>
  <dl>${group.figures.map((each) => html`<${Figure} ...${each} />`)}</dl></a>`;

export const Panel = ({ panel }) => html`<section class="vt panel-tile">
  <header><h2>${panel.title}</h2><${LastRead} ms=${panel.last_read_ms} /></header>
  <dl>${panel.rows.map((row) => html`<div data-s=${outdatedSince(panel.last_read_ms) === null ? row.state : "unknown"}><dt>${row.label}</dt><dd>${row.value}</dd></div>`)}</dl></section>`;
