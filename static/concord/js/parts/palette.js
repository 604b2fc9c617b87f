// The command palette (Ctrl-K), and the same results under the search box in the top bar.
import { t, tn } from "../i18n.js";
import { html, render, Icon } from "../ui.js";
import { combobox, latestRequest } from "./combobox.js";
import "./cut_text.js";

// The server reads times such as `since:14:30` in this zone.
document.cookie = `concord_zone=${Intl.DateTimeFormat().resolvedOptions().timeZone}; path=/; SameSite=Lax`;

const topBox = document.getElementById("find");
const { action } = topBox.form;

const Option = ({ icon, name, kind, detail }) =>
  html`<${Icon} name=${icon} /><span>${name}</span><small class="detail">${detail}</small><small>${kind}</small>`;

function summary(body) {
  if (body === null) return t("The search failed. Check the connection, and sign in again if necessary.");
  if (!body.complete) return t("Some results may be missing, because a database or store did not respond in time.");
  const count = body.results.length;
  if (body.window) return body.window;
  return count === 0 ? t("No page, name or id matches.") : tn("{count} result", "{count} results", count);
}

// Show results in `list` while the user types. Enter without a highlighted result submits the form,
// so that it never opens a result of an earlier text.
function searchWhileTyping(input, list, { highlight, onResponse = () => {} }) {
  const request = latestRequest();
  const show = combobox(input, list, { Option, choose: ({ url }) => location.assign(url) });
  let options = [];
  function update() {
    const q = input.value.trim();
    show(options);
    request(`${action}.json?${new URLSearchParams({ q })}`, (body) => {
      const url = `${action}?${new URLSearchParams({ q, all: 1 })}`;
      const all = q === "" ? [] : [{ icon: "search", name: t("Show all results"), detail: t("also searches owners and reasons"), url }];
      options = [...(body?.results ?? []), ...all];
      show(options, highlight ? 0 : -1);
      onResponse(body);
    });
  }
  input.addEventListener("input", update);
  return { update, close() { request(); show(options = []); } };
}

const dialog = Object.assign(document.createElement("dialog"), { id: "palette", className: "palette" });
dialog.setAttribute("aria-label", t("Search"));
render(html`<form action=${action}><${Icon} name="search" />
    <input name="q" aria-label=${t("Page, name or id")} placeholder=${t("Page, name or id")} autocomplete="off" autocapitalize="none" spellcheck=${false} enterkeyhint="go" />
    <button class="ib" type="button" data-close aria-label=${t("Close")}><${Icon} name="x" /></button></form>
  <ul class="options" id="palette-results" aria-label=${t("Search results")}></ul><p role="status"></p>`, dialog);
document.body.append(dialog);

const field = dialog.querySelector("input");
const palette = searchWhileTyping(field, dialog.querySelector("ul"), {
  highlight: true,
  onResponse(body) { dialog.querySelector("p").textContent = summary(body); },
});

function open() {
  dialog.showModal();
  field.select();
  palette.update();
}

document.addEventListener("click", (event) => {
  if (event.target.closest("[data-palette]") !== null) open();
});
addEventListener("keydown", (event) => {
  if (!(event.ctrlKey || event.metaKey) || event.altKey || event.shiftKey || event.key?.toLowerCase() !== "k") return;
  event.preventDefault();
  if (dialog.open) dialog.close();
  else open();
});
// The back button may restore the page as it was left.
addEventListener("pagehide", () => dialog.close());

const underTopBox = Object.assign(document.createElement("ul"), { id: "find-results", className: "options" });
underTopBox.setAttribute("aria-label", t("Search results"));
topBox.form.append(underTopBox);
const topSearch = searchWhileTyping(topBox, underTopBox, { highlight: false });
topBox.addEventListener("blur", topSearch.close);
topBox.addEventListener("keydown", (event) => {
  if (event.key === "Escape" && !event.isComposing) topBox.blur();
});
