// The page of a transaction that the observer has not recorded. The feed has no events of it, so
// the page polls the server, and hands over to `transaction.js` once the record exists.
import { localizeTimes } from "../shell.js";
import { data } from "../boot.js";
import { fetchPage } from "../live/fetched_page.js";
import { forgetSource, reportSource } from "../live/sources.js";
import { setUpTransactionDialogs } from "../parts/dialog.js";

// Most commits are recorded within seconds. A stuck one costs queries in each database per poll.
const PAUSE_MIN_MS = 1000;
const PAUSE_MAX_MS = 5000;
const BACKOFF = 1.25;

// The messages above the heading stay, because the server sends each of them only once.
const contentOf = (page) => [...page.querySelectorAll("#main > .ph, #main > .ph ~ *")];
const dialogsOf = (page) => [...page.querySelectorAll("dialog:has([data-reason-min])")];

// Return the markup without its texts, and without the CSRF token, which differs in each response.
const structureOf = (page) => contentOf(page).map((part) => part.outerHTML).join("")
  .replace(/>[^<]+/g, ">text")
  .replace(/name="csrfmiddlewaretoken" value="\w+"/g, "");

const textsIn = (node) => (node.nodeType === Node.TEXT_NODE ? [node] : [...node.childNodes].flatMap(textsIn));

// Usually only the ages change. Keeping the elements keeps the focus and any selected text.
function updateTexts(page) {
  const texts = contentOf(page).flatMap(textsIn);
  contentOf(document).flatMap(textsIn).forEach((shown, i) => {
    if (shown.data !== texts[i].data) shown.data = texts[i].data;
  });
}

function replaceContent(page) {
  const focusedId = document.activeElement.id;
  for (const part of [...contentOf(document), ...dialogsOf(document)]) part.remove();
  document.getElementById("main").append(...contentOf(page));
  document.body.append(...dialogsOf(page));
  document.title = page.title;
  localizeTimes();
  document.getElementById(focusedId)?.focus({ preventScroll: true });
}

const isRecorded = () => "row" in data;

async function update() {
  const { page, data: latest } = await fetchPage("gid");
  if (structureOf(page) === structureOf(document)) {
    updateTexts(page);
  } else if (document.querySelector("dialog[open]") === null) {
    replaceContent(page);
    Object.assign(data, latest);
    if (!isRecorded()) setUpTransactionDialogs();
  } else {
    // Keep what the operator has typed. The page is a snapshot until the dialog closes.
    forgetSource("page");
    return;
  }
  reportSource("page", "current");
}

async function follow() {
  let pauseMs = PAUSE_MIN_MS;
  while (!isRecorded()) {
    await new Promise((resume) => { setTimeout(resume, pauseMs); });
    if (document.hidden) {
      reportSource("page", "loading");
      await new Promise((resume) => { document.addEventListener("visibilitychange", resume, { once: true }); });
    }
    const overdue = setTimeout(() => reportSource("page", "failing"), PAUSE_MAX_MS);
    await update().catch(() => reportSource("page", "failing"));
    clearTimeout(overdue);
    pauseMs = Math.min(pauseMs * BACKOFF, PAUSE_MAX_MS);
  }
  // A browser does not repeat a failed import, as after a deploy that has renamed the files.
  await import("./transaction.js").catch(() => location.reload());
  forgetSource("page");
}

setUpTransactionDialogs();
reportSource("page", "current");
follow();
