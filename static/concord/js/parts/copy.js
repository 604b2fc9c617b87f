// Buttons that copy the page's URL or a command, and report whether they succeeded.
import { useState } from "preact/hooks";
import { t } from "../i18n.js";
import { html, Icon } from "../ui.js";

const FEEDBACK_MS = 2_000;

// Browsers offer the clipboard API only over TLS. Copying a selection also works without it.
function copySelected(text) {
  const field = document.createElement("textarea");
  field.value = text;
  document.body.append(field);
  field.select();
  const copied = document.execCommand("copy");
  field.remove();
  return copied;
}

async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    return copySelected(text);
  }
}

export function setUpCopyLink(button) {
  button.addEventListener("click", async () => {
    button.querySelector("span").textContent = (await copy(location.href)) ? t("Copied") : t("Copy failed");
  });
}

// A shell command with a button that copies it.
export function Command({ text }) {
  const [feedback, setFeedback] = useState("");
  async function copyCommand() {
    setFeedback((await copy(text)) ? t("Copied") : t("Copy failed"));
    setTimeout(() => setFeedback(""), FEEDBACK_MS);
  }
  return html`<div class="command"><code>${text}</code><span role="status">${feedback}</span>
    <button class="ib" type="button" onClick=${copyCommand} aria-label=${t("Copy the command")} title=${t("Copy the command")}><${Icon} name="copy" extra="s" /></button></div>`;
}
