// Starts a drill from the demo's card, and shows its progress until it is over.
const POLL_MS = 500;
const RETRY_MS = 2_000;
const TIMEOUT_MS = 15_000;
const shownHtml = new Map();

async function load(form, drill, options) {
  const response = await fetch(form.action, { ...options, headers: { "Concord-Background": "1" }, signal: AbortSignal.timeout(TIMEOUT_MS) });
  const text = await response.text();
  if (!response.ok) {
    const isMessage = response.headers.get("Content-Type")?.startsWith("text/plain") || response.headers.has("Retry-After");
    throw new Error(isMessage ? text : `${response.status} ${response.statusText}`);
  }
  // A screen reader would announce the same text again.
  if (text === shownHtml.get(drill)) return;
  report(drill, null);
  drill.innerHTML = text;
  shownHtml.set(drill, text);
}

// Show an error above the drill, or remove it. The drill's last state is then marked as outdated.
function report(drill, text) {
  drill.querySelector(".drill-error")?.remove();
  drill.toggleAttribute("data-outdated", text !== null);
  if (text === null) return;
  const message = Object.assign(document.createElement("p"), { className: "drill-error", textContent: text });
  message.dataset.s = "bad";
  drill.prepend(message);
}

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

// Poll until the drill is over. A failed request says nothing about the drill, so it is repeated.
async function follow(form, drill) {
  const { unreadable } = document.getElementById("crash").dataset;
  let isFailing = false;
  for (;;) {
    const hasFailed = await load(form, drill).then(() => false, () => true);
    if (hasFailed !== isFailing) report(drill, hasFailed ? unreadable : null);
    isFailing = hasFailed;
    if (!isFailing && !drill.querySelector("[data-running]")) return;
    await pause(isFailing ? RETRY_MS : POLL_MS);
  }
}

// Start a drill if there is a `body`, and follow it. The POST is never repeated.
async function run(form, body) {
  const drill = document.getElementById(form.dataset.output);
  const buttons = form.querySelectorAll("button");
  for (const button of buttons) button.disabled = true;
  report(drill, null);
  if (body) await load(form, drill, { method: "POST", body }).catch((error) => report(drill, error.message));
  await follow(form, drill);
  for (const button of buttons) button.disabled = false;
}

for (const form of document.querySelectorAll("#crash form")) {
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    run(form, new FormData(form, event.submitter));
  });
  run(form);
}
