// Starts a drill from the demo's card, and shows its progress until it is over.
const POLL_MS = 500;
const shownHtml = new Map();

async function load(form, drill, options) {
  const response = await fetch(form.action, options);
  const text = await response.text();
  if (!response.ok) {
    const isMessage = response.headers.get("Content-Type")?.startsWith("text/plain");
    throw new Error(isMessage ? text : `${response.status} ${response.statusText}`);
  }
  // A screen reader would announce the same text again.
  if (text !== shownHtml.get(drill)) drill.innerHTML = text;
  shownHtml.set(drill, text);
}

function showError(drill, error) {
  const message = document.createElement("p");
  message.dataset.s = "bad";
  message.textContent = error.message;
  drill.replaceChildren(message);
  shownHtml.delete(drill);
}

async function follow(form, options) {
  const drill = document.getElementById(form.dataset.output);
  const buttons = form.querySelectorAll("button");
  for (const button of buttons) button.disabled = true;
  try {
    await load(form, drill, options);
    while (drill.querySelector("[data-running]")) {
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
      await load(form, drill);
    }
  } catch (error) {
    showError(drill, error);
  }
  for (const button of buttons) button.disabled = false;
}

for (const form of document.querySelectorAll("#crash form")) {
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    follow(form, { method: "POST", body: new FormData(form, event.submitter) });
  });
  follow(form);
}
