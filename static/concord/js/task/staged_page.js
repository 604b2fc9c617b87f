// Keeps the page of a task or a group current. The feed sends its stage and its live sections. The
// server renders the elements with `data-part` again whenever the stage changes.
import { signal } from "@preact/signals-core";
import { localizeTimes } from "../shell.js";
import { data } from "../boot.js";
import { fetchPage } from "../live/fetched_page.js";
import { subscribe } from "../live/socket.js";
import { forgetSource, reportSource } from "../live/sources.js";
import { Topic } from "../live/topic.js";

const PAUSE_MS = 1000;

export const shownStage = signal(data.stage);
let latestStage = data.stage;
let isRendering = false;

const isOutdated = () => JSON.stringify(latestStage) !== JSON.stringify(shownStage.peek());

async function renderParts(onRendered) {
  const { page, data: { stage } } = await fetchPage("stage");
  for (const part of page.querySelectorAll("[data-part]")) document.getElementById(part.id).replaceWith(part);
  localizeTimes();
  onRendered?.();
  shownStage.value = stage;
  document.getElementById("task-announcement").textContent = document.querySelector("h1 .st").textContent;
}

async function catchUp(onRendered) {
  if (isRendering) return;
  isRendering = true;
  while (isOutdated()) {
    await renderParts(onRendered).then(() => forgetSource("page"), () => reportSource("page", "failing"));
    await new Promise((resume) => { setTimeout(resume, PAUSE_MS); });
  }
  isRendering = false;
}

export function followStages(topic, { onSections, onRendered }) {
  function applyUpdate([stage], sections) {
    // An object that was pruned has no stage, and keeps its page.
    latestStage = stage ?? shownStage.peek();
    onSections?.(sections);
    catchUp(onRendered);
  }
  subscribe(new Topic(topic, {
    onSnap: (frame) => applyUpdate(frame.rows, frame.agg),
    onDelta: (frame) => applyUpdate(frame.up, frame.agg),
  }));
}
