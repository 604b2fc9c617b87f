// Starts a drill from the demo's card, and shows its progress until it is over.
const POLL_MS = 500;
const form = document.querySelector("#crash form");
const drill = document.getElementById("drill");
let shownHtml = "";

async function load(options) {
  const response = await fetch(form.action, options);
  const text = await response.text();
  if (!response.ok) {
    const isMessage = response.headers.get("Content-Type")?.startsWith("text/plain");
    throw new Error(isMessage ? text : `${response.status} ${response.statusText}`);
  }
  // A screen reader would announce the same text again.
  if (text !== shownHtml) drill.innerHTML = text;
  shownHtml = text;
}

function showError(error) {
  const message = document.createElement("p");
  message.dataset.s = "bad";
  message.textContent = error.message;
  drill.replaceChildren(message);
  shownHtml = "";
}

async function follow(options) {
  const buttons = form.querySelectorAll("button");
  for (const button of buttons) button.disabled = true;
  try {
    await load(options);
    while (drill.querySelector("[data-running]")) {
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
      await load();
    }
  } catch (error) {
    showError(error);
  }
  for (const button of buttons) button.disabled = false;
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  follow({ method: "POST", body: new FormData(form, event.submitter) });
});
follow();
