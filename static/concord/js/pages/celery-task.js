// The page of one Celery task. The server renders its parts again whenever a message changes.
import "../shell.js";
import { data } from "../boot.js";
import { setUpCopyLink } from "../parts/copy.js";
import { setUpReveal } from "../parts/reveal.js";
import { setUpTaskButtons } from "../task/actions.js";
import { followStages, shownStage } from "../task/staged_page.js";

const setUpButtons = () => setUpTaskButtons("one", () => ({ ids: document.getElementById("task-buttons").dataset.ids }));

setUpCopyLink(document.getElementById("copy-link"));
setUpReveal(() => [shownStage.value, document.getElementById("main").textContent]);
setUpButtons();
followStages(`celery-task:${data.id}`, { onRendered: setUpButtons });
