// The badge of a task's state.
import { data } from "../boot.js";
import { html, Icon } from "../ui.js";

export function TaskState({ state }) {
  const badge = data.badges[state];
  return html`<span class=${badge.muted ? "st end" : "st"} data-s=${badge.hue}><${Icon} name=${badge.icon} />${badge.label}</span>`;
}

export const taskUrl = (id) => `${data.tasks_url}${encodeURIComponent(id)}/`;
