// The page of one task. Until the task has finished, the feed moves its progress bar. The server
// renders the other parts again whenever the task reaches another stage.
import { effect, signal } from "@preact/signals-core";
import "@preact/signals";
import { localizeTimes } from "../shell.js";
import { data } from "../boot.js";
import { fetchPage } from "../live/fetched_page.js";
import { subscribe } from "../live/socket.js";
import { forgetSource, reportSource } from "../live/sources.js";
import { Topic } from "../live/topic.js";
import { setUpCopyLink } from "../parts/copy.js";
import { setUpReveal } from "../parts/reveal.js";
import { setUpTaskButtons } from "../task/actions.js";
import { TaskProgress } from "../task/progress.js";
import { html, mount } from "../ui.js";

const PAUSE_MS = 1000;

const progress = signal(data.progress);
const shownStage = signal(data.stage);
let latestStage = data.stage;
let isRendering = false;

const setUpButtons = () => setUpTaskButtons("one", () => ({ ids: data.id }));
const isOutdated = () => JSON.stringify(latestStage) !== JSON.stringify(shownStage.peek());

async function renderParts() {
  const { page, data: { stage } } = await fetchPage("stage");
  for (const part of page.querySelectorAll("[data-part]")) document.getElementById(part.id).replaceWith(part);
  localizeTimes();
  setUpButtons();
  shownStage.value = stage;
  document.getElementById("task-announcement").textContent = document.querySelector("h1 .st").textContent;
}

async function catchUp() {
  if (isRendering) return;
  isRendering = true;
  while (isOutdated()) {
    await renderParts().then(() => forgetSource("page"), () => reportSource("page", "failing"));
    await new Promise((resume) => { setTimeout(resume, PAUSE_MS); });
  }
  isRendering = false;
}

function applyUpdate([stage], sections) {
  // A task that was pruned has no stage, and keeps its page.
  latestStage = stage ?? shownStage.peek();
  if ("progress" in sections) progress.value = sections.progress;
  catchUp();
}

setUpCopyLink(document.getElementById("copy-link"));
setUpReveal(() => [shownStage.value, progress.value, document.getElementById("main").textContent]);
setUpButtons();
if (!data.snapshot) {
  mount("progress-bar", () => progress.value && html`<${TaskProgress} bar=${progress.value} isRunning=${shownStage.value.state === "running"} />`);
  effect(() => { document.getElementById("progress").hidden = progress.value === null; });
  subscribe(new Topic(`task:${data.id}`, {
    onSnap: (frame) => applyUpdate(frame.rows, frame.agg),
    onDelta: (frame) => applyUpdate(frame.up, frame.agg),
  }));
}
