// The buttons that cancel, stop, retry, resend and discard tasks.
import { openFetchedDialog } from "../parts/fetched_dialog.js";

// Set up the buttons of one scope. `fields()` returns the `ids` or the `matching` filter to post.
export function setUpTaskButtons(scope, fields) {
  for (const button of document.querySelectorAll(`[data-tasks="${scope}"]`)) {
    button.addEventListener("click", () => openFetchedDialog("tasks", button, fields()));
  }
}
