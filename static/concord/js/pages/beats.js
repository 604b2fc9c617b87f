// The Celery beats. They are not updated live, so an operator dismisses what they read.
import "../shell.js";
import { setUp } from "../parts/dialog.js";

document.querySelectorAll("dialog[id^='beat-']").forEach(({ id }) => setUp(id));
