// Has the server render the parts of a task's page again when the task reaches another stage.
import { signal } from "@preact/signals-core";
import { localizeTimes } from "../shell.js";
import { data } from "../boot.js";
import { fetchPage } from "../live/fetched_page.js";
import { forgetSource, reportSource } from "../live/sources.js";

const PAUSE_MS = 1000;

export const shownStage = signal(data.stage);
let latestStage = data.stage;
let isRendering = false;

const isOutdated = () => JSON.stringify(latestStage) !== JSON.stringify(shownStage.peek());

async function renderParts(setUpButtons) {
  const { page, data: { stage } } = await fetchPage("stage");
  for (const part of page.querySelectorAll("[data-part]")) document.getElementById(part.id).replaceWith(part);
  localizeTimes();
  setUpButtons();
  shownStage.value = stage;
  document.getElementById("task-announcement").textContent = document.querySelector("h1 .st").textContent;
}

export async function followStage(stage, setUpButtons) {
  // A task that was pruned has no stage, and keeps its page.
  latestStage = stage ?? shownStage.peek();
  if (isRendering) return;
  isRendering = true;
  while (isOutdated()) {
    await renderParts(setUpButtons).then(() => forgetSource("page"), () => reportSource("page", "failing"));
    await new Promise((resume) => { setTimeout(resume, PAUSE_MS); });
  }
  isRendering = false;
}
