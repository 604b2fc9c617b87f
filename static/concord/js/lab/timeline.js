// Draw one run. Lane names are HTML next to the SVG, each with the lane's state at the selected time.
import { t } from "../i18n.js";
import { html } from "../ui.js";
import { BAR, HEAD, LANE, middle } from "./layout.js";

const sprite = document.documentElement.dataset.icons;

const Bar = ({ bar, hatch }) => html`<g><title>${bar.labels[0]}</title>
  <rect class=${`bar ${bar.hue}`} fill=${bar.hue === "unknown" ? hatch : undefined} x=${bar.x} y=${middle(bar.lane) - BAR / 2} width=${bar.width} height=${BAR} rx="4" />
  ${bar.iconX !== null && html`<use class=${`ic ${bar.hue}`} href=${`${sprite}#${bar.icon}`} x=${bar.iconX} y=${middle(bar.lane) - 6} width="12" height="12" />`}
  ${bar.text && html`<text class=${`bl ${bar.hue} ${bar.hue === "unknown" ? "halo" : ""}`} x=${bar.textX} y=${middle(bar.lane) + 3.8}>${bar.text}</text>`}</g>`;

const Arrow = ({ arrow: { x1, y1, x2, y2, lost, pending, title, label, place }, head }) => html`<g><title>${title}</title>
  <line class=${`msg ${lost ? "lost" : pending ? "fly" : ""}`} x1=${x1} y1=${y1} x2=${x2} y2=${y2} marker-end=${lost ? undefined : head} />
  <circle class="src" cx=${x1} cy=${y1} r="1.8" />
  ${lost && html`<path class="x" d=${`M${x2 - 4} ${y2 - 4}l8 8m0-8l-8 8`} />`}
  ${place && html`<text class=${lost ? "halo bad" : "halo"} x=${place.left} y=${place.top + 12}>${label}</text>`}</g>`;

const Partition = ({ fault }) => fault.isolated.map((lane) => html`<rect class="parted" x=${fault.x} y=${HEAD + lane * LANE}
  width=${fault.right - fault.x} height=${LANE}><title>${fault.title}</title></rect>`);

const Defs = ({ id }) => html`<defs>
  <pattern id=${`${id}-hatch`} width="5" height="5" patternUnits="userSpaceOnUse" patternTransform="rotate(45)"><line class="hl" x1="0" y1="0" x2="0" y2="5" /></pattern>
  <marker id=${`${id}-head`} viewBox="0 0 8 8" refX="7" refY="4" markerWidth="6" markerHeight="6" orient="auto"><path class="head" d="M0 .8 7.5 4 0 7.2Z" /></marker></defs>`;

function LaneName({ side, index, time }) {
  const { title, note } = side.lanes[index];
  const bar = side.bars.find(({ lane, start, end }) => lane === index && start <= time && (end === null || time < end));
  const caption = bar?.labels.at(-1) ?? note;
  return html`<div><b title=${title}>${title}</b><small title=${caption} data-s=${bar?.hue}>${caption}</small></div>`;
}

// `selected` is the time that the user has stepped to, or null.
export function Timeline({ side, drawn, axis, selected }) {
  const { height, bars, arrows, faults, violated } = drawn;
  const rule = (className, x, title) => html`<line class=${className} x1=${x} x2=${x} y1=${HEAD - 4} y2=${height}>${title && html`<title>${title}</title>`}</line>`;
  const label = t("Timeline of {protocol}. The list of events below has the same content.", { protocol: side.title });
  return html`<div class="lab-lanes" aria-hidden="true">${side.lanes.map((_, index) => html`<${LaneName} side=${side} index=${index} time=${selected ?? axis.last} />`)}</div>
    <svg class="sw" width=${axis.width} height=${height} role="img" aria-label=${label}><${Defs} id=${side.name} />
      ${side.lanes.map((_, i) => html`<line class="sep" x1="0" x2=${axis.width} y1=${HEAD + i * LANE} y2=${HEAD + i * LANE} />
        <line class="life" x1="12" x2=${axis.edge} y1=${middle(i)} y2=${middle(i)} />`)}
      ${axis.ticks.map((tick) => html`${rule("grid", tick.x)}<text class="tick" x=${tick.left} y="18">${tick.text}</text>`)}
      ${faults.map((fault) => html`<${Partition} fault=${fault} />`)}
      ${bars.map((bar) => html`<${Bar} bar=${bar} hatch=${`url(#${side.name}-hatch)`} />`)}
      ${faults.map((fault) => rule("struck", fault.x, fault.title))}
      ${violated !== null && rule("brk", violated, t("The guarantee is violated here, and the simulation stops."))}
      ${arrows.map((arrow) => html`<${Arrow} arrow=${arrow} head=${`url(#${side.name}-head)`} />`)}
      ${selected !== null && html`<rect class="veil" x=${axis.x(selected)} y=${HEAD} width=${axis.width - axis.x(selected)} height=${height - HEAD} />${rule("now", axis.x(selected))}`}
    </svg>`;
}
