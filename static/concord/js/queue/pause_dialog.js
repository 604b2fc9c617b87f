// The dialog that pauses a queue's consuming, publishing or both.
import { setUp } from "../parts/dialog.js";

// `shown()` returns the queue's row. An operation that is already paused stays so, and cannot be
// unchecked.
export function setUpPauseDialog(shown, figures) {
  const boxes = [...document.querySelectorAll("#pause input[type=checkbox]")];

  function opened() {
    for (const box of boxes) box.disabled = shown()[`${box.name}_paused`];
    const isPartlyPaused = boxes.some((box) => box.disabled);
    for (const box of boxes) box.checked = isPartlyPaused || box.defaultChecked;
  }

  setUp("pause", { figures, opened, ready: () => boxes.some((box) => box.checked && !box.disabled) });
  // A form leaves out its disabled fields.
  boxes[0]?.form.addEventListener("formdata", ({ formData }) => {
    for (const box of boxes) if (box.checked) formData.set(box.name, box.value);
  });
}
