// Preact with htm templates, and shared components: icons, ids, links, badges and votes.
import { h, render, Fragment } from "preact";
import htm from "htm";
import { shell } from "./boot.js";
import { TIME_FORMATS } from "./format.js";

export const html = htm.bind(h);
export { render, Fragment };

// Replace the server-rendered content of an element with a component.
export function mount(id, view) {
  const spot = document.getElementById(id);
  spot.replaceChildren();
  render(html`<${view} />`, spot);
}

const sprite = document.documentElement.dataset.icons;
const TAIL = 6;

export const Icon = ({ name, extra = "" }) =>
  html`<svg class=${`i ${extra}`.trim()} aria-hidden="true"><use href=${`${sprite}#${name}`} /></svg>`;

// A time in the viewer's time zone, with ISO 8601 on hover. `format` is a key of TIME_FORMATS.
export function Time({ ms, format = "s" }) {
  if (ms == null) return null;
  const iso = new Date(ms).toISOString();
  return html`<time datetime=${iso} title=${iso}>${TIME_FORMATS[format](ms)}</time>`;
}

export const Gid = ({ gid }) =>
  html`<span class="id">${gid.slice(0, -TAIL)}<b>${gid.slice(-TAIL)}</b></span>`;

export const tail = (gid) => gid.slice(-TAIL);
export const transactionUrl = (gid) => `${shell.transactions}${encodeURIComponent(gid)}/`;

// Path segments that browsers and servers normalize. A name that has one goes in the query string.
const UNSAFE_SEGMENTS = new Set(["", ".", ".."]);

// Return the URL of a lock from its key, `store kind name`. Mirrors `dashboard/format/links.py`.
export function lockUrl(key) {
  const [store, kind] = key.split(" ", 2);
  const name = key.slice(store.length + kind.length + 2);
  const start = `${shell.locks}${encodeURIComponent(store)}/${kind}/`;
  const parts = name.split("/");
  if (parts.some((part) => UNSAFE_SEGMENTS.has(part))) return `${start}?name=${encodeURIComponent(name)}`;
  return start + parts.map(encodeURIComponent).join("/");
}

export const keyName = (key) => key.split(" ").slice(2).join(" ") || key;

// A counter's key is `store name` and perhaps a shard number. A name with a space is in braces.
const counterName = (key) => key.match(/^\S+ (?:\{(.*)\}|(\S+))/)?.slice(1).join("") ?? key;
// A queue's key is `store name`.
const queueName = (key) => key.slice(key.indexOf(" ") + 1);
const storeOf = (key) => key.split(" ", 1)[0];

// Return the URL of a counter or queue.
function namedUrl(start, store, name) {
  const whole = `${start}${encodeURIComponent(store)}/`;
  const parts = name.split("/");
  if (parts.some((part) => UNSAFE_SEGMENTS.has(part))) return `${whole}?name=${encodeURIComponent(name)}`;
  return whole + parts.map(encodeURIComponent).join("/");
}

export const counterUrl = (key) => namedUrl(shell.counters, storeOf(key), counterName(key));
export const queueUrl = (store, name) => namedUrl(shell.queues, store, name);
export const cacheUrl = (alias) => `${shell.caches}${alias.split("/").map(encodeURIComponent).join("/")}/`;

// The URL and the display name of the object of an event or intervention.
const ADDRESSES = { lock: lockUrl, counter: counterUrl, queue: (key) => queueUrl(storeOf(key), queueName(key)), cache: cacheUrl, worker: () => shell.workers,
  "dead-letters": (key) => namedUrl(shell.dead_letters, storeOf(key), queueName(key)) };
const NAMES = { lock: keyName, counter: counterName, queue: queueName, cache: (alias) => alias, worker: (name) => name };
export const objectUrl = (object, name) => (ADDRESSES[object] ?? transactionUrl)(name);
// The URL of the link of a health problem.
export const problemUrl = ({ page, key, suffix }) => (key ? objectUrl(page, key) : shell[page]) + suffix;
export const nameOf = (object, name) => (NAMES[object] ?? tail)(name);
export const Named = ({ object, name }) =>
  NAMES[object] ? html`<span class="mono">${nameOf(object, name)}</span>` : html`<${Gid} gid=${name} />`;

// A state badge. For a finished transaction, only the icon is coloured.
export const State = ({ state, extra = "" }) => {
  const [label, icon, hue, ended] = shell.labels.states[state];
  const cls = ["st", ended && !extra ? "end" : "", extra].filter(Boolean).join(" ");
  return html`<span class=${cls} data-s=${hue}><${Icon} name=${icon} />${label}</span>`;
};

export const VerdictState = ({ state, extra = "" }) => {
  const [icon, hue] = shell.labels.verdicts[state];
  return html`<span class=${`st caps ${extra}`} data-s=${hue}><${Icon} name=${icon} />${shell.labels.verdict_labels[state]}</span>`;
};

const BOX = { "-": "" };
const boxes = (marks) => [...marks].map((mark) => html`<i class=${BOX[mark] ?? mark}></i>`);

// Render the votes, decision and results from their letters, such as `yy|c|cc`.
export const Phase = ({ marks, doubt, label }) => {
  const [votes, decision, ends] = marks.split("|");
  return html`<span class=${decision ? "phase done" : "phase"} role="img" aria-label=${label} title=${label}>
    ${boxes(votes)}<span class=${`d ${decision || (doubt ? "q" : "")}`}></span>${boxes(ends)}</span>`;
};

// A transaction is in doubt once it has been prepared and undecided for long enough.
export const stateAt = (row, now) =>
  row.prepared != null && now - row.prepared > shell.in_doubt_ms ? "in_doubt" : row.state;
