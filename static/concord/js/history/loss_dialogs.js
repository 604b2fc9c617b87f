import { setUp } from "../parts/dialog.js";

// Set up the dialogs of `_loss_dialogs.html`.
export const setUpLossDialogs = () => document.querySelectorAll("dialog[id^='loss-']").forEach(({ id }) => setUp(id));
