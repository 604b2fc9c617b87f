// The page of a verdict. Its state and counts are updated live, but new violations need a reload.
import { signal } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data, shell } from "../boot.js";
import { duration, number } from "../format.js";
import { t } from "../i18n.js";
import { now } from "../live/clock.js";
import { subscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { setUpAcknowledgeDialog } from "../parts/dialog.js";
import { summarizeVerdict, verdictAt } from "../parts/verdict.js";
import { html, Icon, mount, Time, VerdictState } from "../ui.js";

const verdict = signal(data.verdict);
const every = signal(data.every);

function VerdictTabs() {
  document.getElementById("promises").hidden = every.value.length < 2;
  return every.value.map((record) => html`<${VerdictTab} key=${record.name} record=${record} />`);
}

function VerdictTab({ record }) {
  const state = verdictAt(record, now.value);
  const [icon, hue] = shell.labels.verdicts[state];
  const label = shell.labels.verdict_labels[state];
  return html`<a href=${`${shell.verdicts}${record.name}/`} aria-current=${record.name === data.verdict.name ? "page" : null}>
    <span class="st" data-s=${hue} title=${label}><${Icon} name=${icon} /><span class="vh">${label}: </span></span>${record.title}</a>`;
}

function Summary() {
  const record = verdict.value;
  const [icon, hue] = shell.labels.verdicts[verdictAt(record, now.value)];
  return html`<div class="note" data-s=${hue}><${Icon} name=${icon} /><div><p class="lead">${summarizeVerdict(record, now.value)}</p>
    <p class="sub">${t("Guarantee: {claim}", { claim: record.claim })}</p>${record.also && html`<p class="sub">${record.also}</p>`}
    ${record.violations !== data.verdict.violations && html`<p class="sub">${t("The violations have changed. Reload the page to see the current list.")}</p>`}</div></div>`;
}

const Fact = ({ label, text, ms = null }) => html`<dt>${label}</dt><dd>${ms === null ? text : html`<${Time} ms=${ms} format="auto" />`}</dd>`;

// The summary and the evidence come from one record, so that their counts always agree.
function Evidence() {
  const { checked, violations, acknowledged, facts, since, at } = verdict.value;
  const lastCheck = at === null ? t("never") : t("{time}, {duration} ago", { time: html`<${Time} ms=${at} format="auto" />`, duration: duration(now.value - at) });
  return html`<${Fact} label=${t("Checked")} text=${number(checked)} />${facts.map((fact) => html`<${Fact} ...${fact} />`)}
    <${Fact} label=${t("Open violations")} text=${number(violations)} /><${Fact} label=${t("Acknowledged")} text=${number(acknowledged)} />
    ${since !== null && html`<${Fact} label=${t("Since")} ms=${since} />`}<dt>${t("Last check")}</dt><dd id="checked">${lastCheck}</dd>`;
}

function Comparisons() {
  const { comparisons } = verdict.value;
  if (!comparisons.length) return html`<p>${t("Nothing has been compared yet.")}</p>`;
  return comparisons.map((facts) => html`<dl class="kv">${facts.map((fact) => html`<${Fact} ...${fact} />`)}</dl>`);
}

mount("comparisons", Comparisons);
mount("promises", VerdictTabs);
mount("pill", () => html`<${VerdictState} state=${verdictAt(verdict.value, now.value)} extra="pill" />`);
mount("sentence", Summary);
mount("evidence", Evidence);

function applyUpdate(frame) {
  // A snapshot can be older than the page, which would undo an acknowledgement on screen.
  if (!frame.agg.verdicts || frame.agg.at < data.at) return;
  every.value = frame.agg.verdicts;
  verdict.value = frame.agg.verdicts.find(({ name }) => name === data.verdict.name) ?? verdict.peek();
}
subscribe(new Topic("overview", { onSnap: applyUpdate, onDelta: applyUpdate }));
setUpAcknowledgeDialog();
