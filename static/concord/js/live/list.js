// A live list. Rows are updated in place, but are not reordered while the user hovers over the
// list, has the focus in it, has selected rows or has paused it. Frames are applied once per
// animation frame, and only one page of rows is rendered.
import { batch, signal } from "@preact/signals-core";
import { data, shell } from "../boot.js";
import { capped, number } from "../format.js";
import { t, tn } from "../i18n.js";
import { selection } from "../parts/list_controls.js";
import { rowComponent } from "./row_template.js";
import { subscribe } from "./socket.js";
import { Topic } from "./topic.js";
import { html, render } from "../ui.js";

const formatCount = (count) => (data.count_max === null ? number(count) : capped(count, data.count_max));

// Sum the counts, except those that overlap with other counts.
const total = (counts) => Object.entries(counts)
  .reduce((sum, [key, count]) => (data.beside.includes(key) ? sum : sum + count), 0);

// `idOf` and `before` identify and sort rows as the server does. `derive` and `widgets` are those of
// `rowComponent()`. Rows are reordered at most once per `arrangeMs`. Other settings come from the
// page's data.
export function liveList({ idOf, before, derive, widgets, arrangeMs = 0 }) {
  if (!data.live) return;
  const Row = rowComponent({ derive, widgets });
  // Reading the signal here redraws only the row that changed.
  const LiveRow = ({ id, source }) => html`<${Row} id=${id} row=${source.value} />`;
  const body = document.getElementById("rows");
  const empty = document.getElementById("empty");
  const waiting = document.getElementById("waiting");
  const holdButton = document.getElementById("hold");
  const rows = new Map(); // id → signal of the row
  const retained = new Map(); // removed rows that stay visible while the list is paused
  const order = signal([]);
  let held = false, pointed = false, arrangedAt = -Infinity, timer = 0;
  let frames = [];

  function arrange() {
    arrangedAt = performance.now();
    const all = [...rows.values()].map((row) => row.peek()).sort(before);
    for (const row of all.splice(shell.page_rows)) rows.delete(idOf(row));
    const ids = all.map(idOf);
    if (ids.join("\n") !== order.peek().join("\n")) order.value = ids;
    waiting.hidden = true;
    empty.hidden = all.length > 0;
    document.getElementById("shown").textContent = t("{count} shown, {order}", { count: all.length, order: data.order });
    markRetained();
  }

  // The server sends no updates for a row that has left the first page, so it may be out of date.
  function markRetained() {
    for (const row of body.rows) {
      const left = !rows.has(row.dataset.id);
      if (left === row.hasAttribute("data-left")) continue;
      row.toggleAttribute("data-left", left);
      row.title = left ? t("This row has left the page and is no longer updated.") : "";
    }
  }

  function rearrange() {
    if (held || pointed || selection.ids.peek().length > 0 || body.contains(document.activeElement)) {
      const known = new Set(order.peek());
      const fresh = [...rows.keys()].filter((id) => !known.has(id)).length;
      waiting.textContent = tn("{count} new, hidden while paused", "{count} new, hidden while paused", fresh);
      waiting.hidden = fresh === 0;
      markRetained();
      return;
    }
    const early = arrangeMs - (performance.now() - arrangedAt);
    if (early <= 0) arrange();
    else if (timer === 0) timer = setTimeout(() => { timer = 0; rearrange(); }, early);
  }

  function put(row) {
    const known = rows.get(idOf(row));
    if (known === undefined) rows.set(idOf(row), retained.has(idOf(row)) ? renewed(retained.get(idOf(row)), row) : signal(row));
    else if (known.peek().v <= row.v) known.value = row;
  }

  function renewed(source, row) {
    source.value = row;
    return source;
  }

  function applyFrame(frame) {
    if (frame.t === "snap") {
      const present = new Set(frame.rows.map(idOf));
      for (const id of rows.keys()) if (!present.has(id)) rows.delete(id);
      frame.rows.forEach(put);
    } else {
      frame.up.forEach(put);
      // While the list is paused, a row that no longer matches stays visible until the next
      // reordering.
      for (const id of frame.del) rows.delete(id);
    }
  }

  function updateCounts(frame) {
    const counts = frame.agg.counts;
    if (!counts || Object.keys(counts).length === 0) return;
    for (const facet of document.querySelectorAll("#facets a")) {
      const { key } = facet.dataset;
      const count = key === "" ? total(counts) : counts[key];
      const isUnknown = count === undefined || Object.values(counts).includes(null);
      facet.querySelector(".n").textContent = isUnknown ? "" : formatCount(count);
    }
  }

  function catchUp() {
    const some = frames;
    frames = [];
    batch(() => {
      some.forEach(applyFrame);
      rearrange();
    });
    const latest = some.findLast((frame) => frame.agg.counts) ?? some.at(-1);
    updateCounts({ seq: some.at(-1).seq, agg: latest.agg });
  }

  function onFrame(frame) {
    frames.push(frame);
    if (frames.length === 1) requestAnimationFrame(catchUp);
  }

  function Rows() {
    const shown = order.value;
    for (const id of retained.keys()) if (!shown.includes(id)) retained.delete(id);
    return shown.map((id) => {
      const source = rows.get(id) ?? retained.get(id);
      retained.set(id, source);
      return html`<${LiveRow} key=${id} id=${id} source=${source} />`;
    });
  }

  data.rows.forEach(put);
  arrange();
  body.replaceChildren();
  render(html`<${Rows} />`, body);
  body.addEventListener("pointerenter", (event) => { pointed = event.pointerType === "mouse"; });
  body.addEventListener("pointerleave", () => { pointed = false; rearrange(); });
  body.addEventListener("focusout", () => setTimeout(rearrange));
  selection.ids.subscribe(() => setTimeout(rearrange));
  holdButton.addEventListener("click", () => {
    held = !held;
    holdButton.setAttribute("aria-pressed", String(held));
    holdButton.querySelector("span").textContent = held ? t("Resume updates") : t("Pause updates");
    rearrange();
  });
  subscribe(new Topic(data.list, { filter: data.filter, onSnap: onFrame, onDelta: onFrame }));
}
