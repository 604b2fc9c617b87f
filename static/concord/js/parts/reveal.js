// The button that reveals masked values. It appears only while the page has one.
import { effect } from "@preact/signals-core";
import { setUp } from "./dialog.js";

const MASK = "[redacted]"; // as in coordination/security/redaction.py

// `shown` returns the page's data. It runs again when a signal that it reads changes.
export function setUpReveal(shown = () => document.getElementById("main").textContent) {
  const button = document.getElementById("reveal-open");
  if (button === null) return;
  const failures = document.getElementById("failures")?.textContent;
  effect(() => {
    const isMasked = JSON.stringify([shown(), failures]).includes(MASK);
    button.hidden = !isMasked && document.querySelector("[data-hidden-value]") === null;
  });
  setUp("reveal");
}
