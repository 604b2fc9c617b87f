// A task's progress bar. Mirrors `_task_progress.html`.
import { t } from "../i18n.js";
import { html } from "../ui.js";

export function TaskProgress({ bar, isRunning }) {
  const { done, total, percent, note } = bar;
  // The keys differ, because an element that has had a value does not become indeterminate again.
  // Preact sets no value of 0 on a new element, unless it is a string.
  const determinate = html`<progress key="known" max="100" value=${String(percent)} aria-label=${t("Progress")}></progress>`;
  const indeterminate = html`<progress key="unknown" aria-label=${t("Progress")}></progress>`;
  return html`<div class="task-progress">
    ${percent === null ? isRunning && indeterminate : determinate}
    <span class="amount">${total === null ? t("{done} done", { done }) : t("{done} of {total}", { done, total })}</span>
    ${note && html`<bdi title=${note}>${note}</bdi>`}</div>`;
}
