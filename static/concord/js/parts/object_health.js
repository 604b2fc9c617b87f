// Keeps each `<object-health>` element current, in a live row or anywhere else on a page. Its
// `data-` attributes are the object's scopes. Mirrors `_object_health.html`.
import { effect } from "@preact/signals-core";
import { findings } from "../live/health.js";
import { html, Icon, problemUrl, render } from "../ui.js";
import { Command } from "./copy.js";

const repeats = (finding) => (finding.repeats_state ? "" : undefined);

const Badge = ({ finding }) => html`<span class="finding" data-s=${finding.hue} title=${finding.title} data-repeats=${repeats(finding)}>
  <${Icon} name=${finding.icon} />${finding.label}</span>`;

function Note({ finding }) {
  const { hue, icon, title, effect: impact, fix, command, link } = finding;
  const url = link && problemUrl(link);
  return html`<div class="note" data-s=${hue} data-repeats=${repeats(finding)}><${Icon} name=${icon} />
    <div><p class="lead">${title}</p><p class="sub">${impact} ${fix}</p>${command && html`<${Command} text=${command} />`}</div>
    ${url && url !== location.pathname && html`<div class="acts"><a class="btn" href=${url}>${link.label}</a></div>`}</div>`;
}

class ObjectHealth extends HTMLElement {
  #stop = null;

  connectedCallback() {
    if (this.#stop === null) this.replaceChildren(); // the server's first paint
    this.#stop = effect(() => { render(this.#view(), this); });
  }

  disconnectedCallback() {
    this.#stop();
  }

  #view() {
    const own = findings.value.filter(({ scopes }) => scopes.some(([kind, key]) => this.dataset[kind] === key));
    if (this.classList.contains("notes")) return own.map((finding) => html`<${Note} key=${finding.id} finding=${finding} />`);
    return own.length === 0 ? null : html`<${Badge} finding=${own[0]} />`;
  }
}

customElements.define("object-health", ObjectHealth);
