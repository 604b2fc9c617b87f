// The lab page: a timeline for each run, one shared time slider, and fault injection at any event.
import { computed, signal } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data } from "../boot.js";
import { t, tn } from "../i18n.js";
import { formatTime, sharedAxis } from "../lab/axis.js";
import { onFontsLoaded } from "../lab/labels.js";
import { layOut } from "../lab/layout.js";
import { Timeline } from "../lab/timeline.js";
import { onResize } from "../parts/chart.js";
import { setUpCopyLink } from "../parts/copy.js";
import { Scrubber } from "../transaction/scrubber.js";
import { html, Icon, mount } from "../ui.js";

const WIDTH_MIN = 120;

const { sides } = data;
const pictures = document.getElementById("pictures");
const times = [...new Set(sides.flatMap((side) => side.lines.map(({ at }) => at)))].sort((a, b) => a - b);
const step = signal(null); // the position of the selected time, from 1, or null for the end
const selected = computed(() => (step.value === null ? null : times[step.value - 1]));
const axis = signal(null);

function measure() {
  const names = parseFloat(getComputedStyle(pictures).getPropertyValue("--lane-names"));
  axis.value = sharedAxis(sides, Math.max(WIDTH_MIN, pictures.clientWidth - names));
}

// The events at the selected time, or the latest ones before it.
function Caption({ side }) {
  const latest = side.lines.findLast(({ at }) => at <= (selected.value ?? Infinity))?.at;
  const lines = side.lines.filter(({ at }) => at === latest);
  return html`<p class="lab-caption">${latest !== undefined && html`<time>${formatTime(latest)}</time>`}
    ${lines.map(({ who, text }) => html`<span><b>${who}</b> ${text}</span>`)}</p>`;
}

function picture(side) {
  const drawn = computed(() => axis.value && layOut(side, axis.value));
  return () => (drawn.value === null ? html`<div class="timeline-space"></div>` : html`
    <div class="lab-timeline"><${Timeline} side=${side} drawn=${drawn.value} axis=${axis.value} selected=${selected.value} /></div>
    <${Caption} side=${side} />`);
}

const chosen = signal(null); // the line selected for fault injection
const choose = (line) => {
  chosen.value = chosen.value === line ? null : line;
  step.value = times.indexOf(line.at) + 1;
};

const urlWith = (side, fault) => {
  const params = new URLSearchParams(data.query);
  params.append(`${side.name}-fault`, fault);
  return `?${params}#pictures`;
};

function FaultButtons({ side, line }) {
  if (line.offers.length === 0) return html`<p class="aims">${t("No fault can be injected at this event.")}</p>`;
  return html`<p class="aims">${t("Inject a fault:")} ${line.offers.map(([text, fault]) => html`<a class="btn" href=${urlWith(side, fault)}>${text}</a>`)}</p>`;
}

const eventList = (side) => () => [
  ...side.lines.map((line) => html`<li class=${line.at === selected.value ? "at" : ""} data-s=${line.hue}>
    <time>${formatTime(line.at)}</time><span class="who" title=${line.who}>${line.who}</span>
    <button type="button" class="what" aria-expanded=${String(chosen.value === line)} onClick=${() => choose(line)}><${Icon} name=${line.icon} />${line.text}</button>
    ${chosen.value === line && html`<${FaultButtons} side=${side} line=${line} />`}</li>`),
  side.more > 0 && html`<li class="gap">${tn("{count} later event is not shown", "{count} later events are not shown", side.more)}</li>`,
];

for (const side of sides) {
  mount(`${side.name}-picture`, picture(side));
  mount(`${side.name}-log`, eventList(side));
}
mount("scrubber", () => html`<${Scrubber} at=${step} count=${times.length} live=${step.value === null} />`);
// The signal ignores changes of the height, which drawing causes.
const width = signal(0);
onResize(pictures, (size) => { width.value = size; });
width.subscribe(measure);
onFontsLoaded(measure);
setUpCopyLink(document.getElementById("copy-link"));
