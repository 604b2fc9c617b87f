// The browser of a queue's dead letters. It is not updated live.
import "@preact/signals";
import "../shell.js";
import { data } from "../boot.js";
import { selection } from "../parts/list_controls.js";
import { Actions } from "../queue/actions.js";
import { html, mount } from "../ui.js";

const matches = document.getElementById("matches");
if (matches !== null) {
  // The buttons also cover the matches outside the page's window, which only their dialog counts.
  const count = "count" in matches.dataset ? Number(matches.dataset.count) : null;
  mount("matches-actions", () => html`<${Actions} prefix="dead-" scope=${data.scope} kind=${count === null ? "uncounted" : "dead"} count=${count} matching=${data.filter} />`);
}
if (document.getElementById("selected-actions") !== null) {
  const { ids } = selection;
  mount("selected-actions", () => html`<${Actions} prefix="selected-" scope=${data.scope} kind="selectedDead" count=${ids.value.length} ids=${ids.value} />`);
}
