// The dialog that requests the release of the selected locks.
import { t, tn } from "../i18n.js";
import { setUp } from "../parts/dialog.js";
import { selection } from "../parts/list_controls.js";
import { html, keyName, render } from "../ui.js";

// Return each selected lock with the holders that its row shows. The table is the source, because a
// sorted list has no other data.
function selectedLocks() {
  const rows = new Map([...document.querySelectorAll("#rows tr[data-id]")].map((row) => [row.dataset.id, row]));
  return selection.ids.peek().map((key) => {
    const cell = rows.get(key)?.querySelector("[data-tokens]");
    return { key, listed: rows.has(key), owners: cell?.textContent ?? "", tokens: cell?.dataset.tokens ?? "" };
  });
}

function Lock({ lock }) {
  const skipped = lock.listed ? t("not held, skipped") : t("no longer listed, skipped");
  return html`<li><span class="mono">${keyName(lock.key)}</span>${lock.tokens ? html`<span class="mono">${lock.owners}</span>` : html`<em>${skipped}</em>`}</li>`;
}

// The form submits the holders that the dialog showed, so that the server can skip a lock that has
// changed hands.
export function setUpBulkRelease() {
  document.querySelector("#ask form")?.setAttribute("data-selection", "rows");
  let held = 0;
  setUp("ask", {
    opened(form) {
      const locks = selectedLocks();
      held = locks.filter((lock) => lock.tokens).length;
      form.elements.holders.value = JSON.stringify(Object.fromEntries(locks.map((lock) => [lock.key, lock.tokens])));
      render(locks.map((lock) => html`<${Lock} key=${lock.key} lock=${lock} />`), document.getElementById("selected-locks"));
    },
    ready: () => held > 0,
    verb: () => tn("Request release of {count} lock", "Request release of {count} locks", held),
  });
}
