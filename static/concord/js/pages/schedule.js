// The list of periodic tasks. It is not updated live.
import "../shell.js";
import { setUp } from "../parts/dialog.js";

for (const id of ["run", "pause-schedule", "resume-schedule"]) setUp(id);
for (const button of document.querySelectorAll("[data-schedule]")) {
  const dialog = document.getElementById(button.getAttribute("aria-controls"));
  button.addEventListener("click", () => {
    dialog.querySelector("[name=name]").value = button.dataset.schedule;
    dialog.querySelector("[data-name]").textContent = button.dataset.schedule;
    dialog.showModal();
  });
}
