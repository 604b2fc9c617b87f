// An action's dialog that the server renders from the current state.
import { t } from "../i18n.js";
import { fetchInBackground, isSignedOut, parseHtml } from "../live/fetched_page.js";
import { html, render } from "../ui.js";
import { setUpDialog } from "./dialog.js";

const TIMEOUT_MS = 60_000;
const FORBIDDEN = 403;
const NOT_FOUND = 404;

// Return the title and the explanation for a response without a dialog. `page` is its document.
function describeFailure(response, page) {
  if (isSignedOut(response)) return [t("Your session has ended"), t("Reload the page to sign in again.")];
  // The dashboard's own error pages give the cause.
  const own = page.querySelector(".refusal");
  if (own !== null) return [own.querySelector("h1").textContent, [...own.querySelectorAll("h1 + p, code")].map((part) => part.textContent.trim()).join(" ")];
  if (response.status === FORBIDDEN) return [t("The request was refused"), t("If you have signed in again since you opened this page, reload it.")];
  if (response.status === NOT_FOUND) return [t("Not found"), t("The object no longer exists.")];
  return [t("The request failed"), t("The server answered with status {status}.", { status: response.status })];
}

function failureDialog(title, explanation) {
  const spot = document.createElement("div");
  render(html`<dialog class="dlg small" aria-labelledby="bulk-title" aria-describedby="bulk-text"><header role="none"><h2 id="bulk-title">${title}</h2>
    <p id="bulk-text">${t("Nothing was changed.")} ${explanation}</p></header>
    <footer><span class="grow"></span><button class="btn" type="button" data-close>${t("Close")}</button>
      <button class="btn" type="button" onClick=${() => location.reload()}>${t("Reload the page")}</button></footer></dialog>`, spot);
  return spot.firstChild;
}

async function fetchDialog(id, url, fields) {
  const form = document.getElementById("confirm");
  const body = new FormData(form);
  for (const [name, value] of Object.entries(fields)) body.set(name, value);
  const response = await fetchInBackground(url ?? form.action, { method: "POST", body, timeoutMs: TIMEOUT_MS });
  const page = await parseHtml(response);
  return page.querySelector(`dialog#${id}`) ?? failureDialog(...describeFailure(response, page));
}

let isOpening = false;

// Post the form `#confirm` with `fields`, to the button's `data-url` if it has one, and show the
// dialog `id` of the response. Return it, or null if another one is being opened.
export async function openFetchedDialog(id, button, fields) {
  if (isOpening) return null;
  isOpening = true;
  button.setAttribute("aria-busy", "true");
  const dialog = await fetchDialog(id, button.dataset.url, fields)
    .catch(() => failureDialog(t("The server did not answer"), t("Check your connection, and try again.")));
  isOpening = false;
  button.removeAttribute("aria-busy");
  document.getElementById(`${id}-dialog`).replaceChildren(dialog);
  setUpDialog(id);
  dialog.showModal();
  return dialog;
}
