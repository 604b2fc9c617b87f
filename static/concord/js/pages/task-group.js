// The page of a group of tasks. Until its final step is enqueued, the feed moves its bar and counts.
import { signal } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data } from "../boot.js";
import { setUpCopyLink } from "../parts/copy.js";
import { TaskProgress } from "../task/progress.js";
import { followStages } from "../task/staged_page.js";
import { html, mount } from "../ui.js";

const progress = signal(data.progress);

function onSections(sections) {
  if (sections.progress) progress.value = sections.progress;
  for (const [name, count] of Object.entries(sections.counts ?? {})) {
    document.querySelector(`[data-parts="${name}"]`).textContent = count;
  }
}

setUpCopyLink(document.getElementById("copy-link"));
if (!data.snapshot) {
  mount("progress-bar", () => html`<${TaskProgress} bar=${progress.value} />`);
  followStages(`task-group:${data.key}`, { onSections });
}
