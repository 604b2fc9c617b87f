// The page of one task. Until the task has finished, the feed moves its progress bar. The server
// renders the other parts again whenever the task reaches another stage.
import { effect, signal } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data } from "../boot.js";
import { setUpCopyLink } from "../parts/copy.js";
import { setUpReveal } from "../parts/reveal.js";
import { setUpTaskButtons } from "../task/actions.js";
import { TaskProgress } from "../task/progress.js";
import { followStages, shownStage } from "../task/staged_page.js";
import { html, mount } from "../ui.js";

const progress = signal(data.progress);

const setUpButtons = () => setUpTaskButtons("one", () => ({ ids: data.id }));

function onSections(sections) {
  if ("progress" in sections) progress.value = sections.progress;
}

setUpCopyLink(document.getElementById("copy-link"));
setUpReveal(() => [shownStage.value, progress.value, document.getElementById("main").textContent]);
setUpButtons();
if (!data.snapshot) {
  mount("progress-bar", () => progress.value && html`<${TaskProgress} bar=${progress.value} isRunning=${shownStage.value.state === "running"} />`);
  effect(() => { document.getElementById("progress").hidden = progress.value === null; });
  followStages(`task:${data.id}`, { onSections, onRendered: setUpButtons });
}
