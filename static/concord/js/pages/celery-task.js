// The page of one Celery task. The server renders its parts again whenever a message changes.
import "../shell.js";
import { data } from "../boot.js";
import { subscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { setUpCopyLink } from "../parts/copy.js";
import { setUpReveal } from "../parts/reveal.js";
import { setUpTaskButtons } from "../task/actions.js";
import { followStage, shownStage } from "../task/stage.js";

const setUpButtons = () => setUpTaskButtons("one", () => ({ ids: document.getElementById("task-buttons").dataset.ids }));

setUpCopyLink(document.getElementById("copy-link"));
setUpReveal(() => [shownStage.value, document.getElementById("main").textContent]);
setUpButtons();
subscribe(new Topic(`celery-task:${data.id}`, {
  onSnap: (frame) => followStage(frame.rows[0], setUpButtons),
  onDelta: (frame) => followStage(frame.up[0], setUpButtons),
}));
