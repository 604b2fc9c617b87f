// The controls of every page that extends list.html: suggestions, menus, time range and selection.
import { data } from "../boot.js";
import { dateTime } from "../format.js";
import { selectable } from "./selection.js";
import { suggestFilters } from "./suggestions.js";
import { applyBeforeActions } from "./typed_filter.js";

suggestFilters(document.getElementById("filter"), data.keys);
applyBeforeActions(document.getElementById("filter"));

export const selection = selectable(document.getElementById("rows"), document.querySelector(".bulk"));

const openMenus = () => [...document.querySelectorAll("details.drop[open]")];
document.addEventListener("click", ({ target }) => {
  for (const menu of openMenus()) menu.open = menu.contains(target) && target.closest("a") === null;
});
document.addEventListener("keydown", (event) => {
  if (event.key !== "Escape") return;
  for (const menu of openMenus()) {
    menu.open = false;
    menu.querySelector("summary").focus();
    event.preventDefault();
  }
});

const range = document.querySelector("#time-range form");
if (range !== null) {
  const fields = [...range.querySelectorAll("[data-key]")];
  for (const field of fields) if (field.dataset.ms) field.value = dateTime(Number(field.dataset.ms)).replace(" ", "T");
  range.addEventListener("submit", () => {
    range.elements.add.value = fields.filter((field) => field.value)
      .map((field) => `${field.dataset.key}:${new Date(field.value).toISOString()}`).join(" ");
  });
}
