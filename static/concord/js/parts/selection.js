// Row selection for any table whose rows have `data-id`: checkboxes, keys and a bar of bulk actions.
// Only the user changes the selection. It is kept by id, so it survives live updates.
import { computed, effect, signal } from "@preact/signals-core";
import { t, tn } from "../i18n.js";
import { html, render } from "../ui.js";

// A message's row begins with a link to its task, which is not the row's own page.
const linkOf = (row) => row.querySelector("a:not(.task-name)");

const TYPING = "input:not([type=checkbox]), textarea, select, [contenteditable]";
let handleKey = null; // of the table that was used last

function element(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

// Return the first cell of a row, adding it if the row is new. Preact leaves this cell alone.
function checkboxOf(row, tag, label) {
  let box = row.querySelector(".pick input");
  if (box === null) {
    box = element("input", { type: "checkbox" });
    box.setAttribute("aria-label", label());
    row.prepend(element(tag, { className: "pick" }, element("label", {}, box)));
  }
  return box;
}

// Put the ids into each form of this table as `id` fields, and show their number.
function fillForms(name, ids) {
  for (const form of document.querySelectorAll(`form[data-selection="${name}"]`)) {
    form.querySelectorAll("input[name=id]").forEach((field) => field.remove());
    form.append(...ids.map((value) => element("input", { type: "hidden", name: "id", value })));
    form.querySelectorAll("[data-selected-count]").forEach((spot) => { spot.textContent = ids.length; });
  }
}

// Make the rows of the table in `container` selectable. `container` is a tbody or an element around
// the table, and has an id. `bar` holds the bulk actions; without it, the keys only move and open.
// Returns `ids`, a signal of the selected ids, and `clear()`.
export function selectable(container, bar = null) {
  const chosen = signal(new Set());
  const ids = computed(() => [...chosen.value]);
  const rows = () => [...container.querySelectorAll("tr[data-id]")];
  const summary = element("div", { className: "picked" });
  let anchor = null, cursor = null; // ids: where a range starts, and where j and k continue

  function choose(some, on) {
    const next = new Set(chosen.peek());
    for (const row of some) next[on ? "add" : "delete"](row.dataset.id);
    chosen.value = next;
  }

  function toggle(row, asRange) {
    const all = rows(), to = all.indexOf(row);
    const start = asRange ? all.findIndex((each) => each.dataset.id === anchor) : -1;
    const from = start < 0 ? to : start;
    choose(all.slice(Math.min(from, to), Math.max(from, to) + 1), !chosen.peek().has(row.dataset.id));
    anchor = cursor = row.dataset.id;
  }

  const clear = () => { chosen.value = new Set(); };
  const chooseAll = () => choose(rows(), !rows().every((row) => chosen.peek().has(row.dataset.id)));

  function paint() {
    const all = rows(), selected = chosen.peek();
    for (const row of all) {
      const name = () => (linkOf(row)?.textContent ?? row.dataset.id).trim();
      const on = selected.has(row.dataset.id);
      checkboxOf(row, "td", () => t("Select {name}", { name: name() })).checked = on;
      row.toggleAttribute("data-selected", on);
    }
    const listed = all.filter((row) => selected.has(row.dataset.id)).length;
    const head = (container.closest("table") ?? container).querySelector("thead tr");
    if (head !== null) {
      const box = checkboxOf(head, "td", () => t("Select all rows on this page"));
      box.checked = listed > 0 && listed === all.length;
      box.indeterminate = listed > 0 && listed < all.length;
      box.onclick = chooseAll;
    }
    bar.hidden = selected.size === 0;
    const gone = selected.size - listed;
    render(html`<b role="status">${tn("{count} row selected", "{count} rows selected", selected.size)}</b>
      ${gone > 0 && html`<span>${tn("{count} is no longer listed", "{count} are no longer listed", gone)}</span>`}
      ${listed < all.length && html`<button class="btn ghost" type="button" onClick=${chooseAll}>${t("Select all on this page")}</button>`}
      <button class="btn ghost" type="button" onClick=${clear}>${t("Clear selection")}</button>`, summary);
  }

  function move(row, step, extend) {
    const all = rows();
    const at = row === null ? all.findIndex((each) => each.dataset.id === cursor) : all.indexOf(row);
    const next = all[at < 0 ? 0 : Math.max(0, Math.min(all.length - 1, at + step))];
    if (next === undefined) return;
    if (extend) choose([row ?? next, next], true);
    cursor = next.dataset.id;
    next.tabIndex = -1;
    next.focus({ preventScroll: true });
    next.scrollIntoView({ block: "nearest" });
  }

  // Return false for a key that has no meaning here.
  function onKey({ key, shiftKey, target }) {
    const row = container.contains(target) ? target.closest("tr[data-id]") : null;
    const letter = key.toLowerCase();
    if (letter === "j" || letter === "k") move(row, letter === "j" ? 1 : -1, shiftKey && bar !== null);
    else if (key === "Enter" && row !== null && target.matches("tr, .pick input")) linkOf(row)?.click();
    else if (bar === null) return false;
    else if (letter === "x" && row !== null) toggle(row, shiftKey);
    else if (letter === "a" && shiftKey) chooseAll();
    else if (key === "Escape") { clear(); if (row !== null) target.blur(); }
    else return false;
    return true;
  }

  handleKey ??= onKey;
  container.addEventListener("focusin", () => { handleKey = onKey; });
  if (bar !== null) {
    bar.prepend(summary);
    bar.setAttribute("role", "region");
    if (!bar.hasAttribute("aria-label")) bar.setAttribute("aria-label", t("Actions for the selected rows"));
    container.addEventListener("click", (event) => {
      const row = event.target.closest("tr[data-id]");
      if (row !== null && event.target.matches(".pick input")) toggle(row, event.shiftKey);
    });
    const rowsChanged = (change) => [...change.addedNodes, ...change.removedNodes].some((node) => node.matches?.("tr, :has(tr)"));
    new MutationObserver((changes) => changes.some(rowsChanged) && paint()).observe(container, { childList: true, subtree: true });
    effect(() => {
      fillForms(container.id, ids.value);
      paint();
    });
  }
  return { ids, clear };
}

addEventListener("keydown", (event) => {
  if (event.metaKey || event.ctrlKey || event.altKey || event.defaultPrevented || event.target.matches(TYPING)) return;
  if (document.querySelector("dialog[open]") === null && handleKey?.(event)) event.preventDefault();
});
