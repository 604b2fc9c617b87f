import { effect } from "@preact/signals-core";
import { number } from "../format.js";
import { t } from "../i18n.js";

const setText = (form, what, text) => form.querySelectorAll(`[data-${what}]`).forEach((spot) => { spot.textContent = text; });

// Set up an action dialog, whose submit button is enabled only once the form is valid. `opened`
// fills in the values that the operator confirms, which stay as they were when the dialog opened.
// `figures` returns the text of all other `data-*` hooks. They are written together whenever the
// input or a signal changes, so they always agree. `verb` returns the button's label. `ready`
// validates any additional fields.
export function setUp(id, { opened = null, figures = () => ({}), verb = null, ready = () => true } = {}) {
  const form = document.querySelector(`#${id} form`);
  if (form === null) return;
  const { confirm, reason } = form.elements;
  const submit = document.getElementById(`${id}-submit`);
  const confirmText = form.querySelector("[data-confirm]");
  const check = () => {
    const { length } = reason.value.trim();
    form.querySelector("[data-count]").textContent = length;
    if (verb !== null) submit.textContent = verb(form);
    const typed = confirmText === null || confirm.value.trim() === confirmText.textContent;
    const filled = ready(form);
    submit.disabled = length < Number(form.dataset.reasonMin) || !typed || !filled;
  };
  const showFigures = () => {
    for (const [what, text] of Object.entries(figures(form))) setText(form, what, text);
  };
  effect(showFigures);
  form.addEventListener("input", showFigures);
  form.addEventListener("input", check);
  // Disable the button on submit, so that a double click sends the form only once.
  form.addEventListener("submit", () => { submit.disabled = true; });
  document.getElementById(`${id}-open`)?.addEventListener("click", () => {
    opened?.(form);
    showFigures();
    check();
  });
  check();
}

// Return the amount that is typed in, or 0 if it is not a whole number.
function amountOf(form) {
  const amount = form.elements.amount.value.trim();
  return /^[+-]?\d{1,16}$/.test(amount) ? Number(amount) : 0;
}

// Set up a counter's dialogs. `shown()` returns the current row. The adjust dialog previews the
// result. The others submit the value that they were opened with, so that the server can reject
// the action if the value has changed.
export function setUpCounterDialogs(shown) {
  setUp("adjust", {
    figures(form) {
      const { value } = shown();
      const amount = amountOf(form);
      return { value: number(value), becomes: amount ? t("It would become {value}.", { value: number(value + amount) }) : "" };
    },
    ready: (form) => amountOf(form) !== 0,
  });
  function opened(form) {
    const { value } = shown();
    form.elements.value.value = value;
    setText(form, "value", number(value));
    setText(form, "confirm", String(value).slice(-6));
  }
  setUp("reset", { opened });
  setUp("delete", { opened });
}

export function setUpTransactionDialogs() {
  setUp("acknowledge");
  setUp("by-hand");
  setUp("resolve", {
    verb(form) {
      const id = form.querySelector("[data-confirm]").textContent;
      return form.elements.outcome.value === "committed" ? t("Commit {id}", { id }) : t("Abort {id}", { id });
    },
  });
}

// Set up the dialog that invalidates one key or a prefix.
export const setUpInvalidateDialog = () => setUp("invalidate", {
  ready: (form) => form.elements.key.value !== "",
  verb: (form) => (form.elements.all_below.value === "1" ? t("Invalidate the prefix") : t("Invalidate the key")),
});

export const setUpMigrateDialog = () => setUp("migrate", { ready: (form) => form.elements.key.value !== "" });

export const setUpAcknowledgeDialog = () => setUp("acknowledge");

// Set up a dialog that displays current values. `figures` returns the text of each `data-*` hook.
export const setUpDialog = (id, figures) => setUp(id, { figures });

// Set up a dialog that acts on a lock's holders. The form submits the holders that `held()`
// returned when it was opened, so that the server can reject the action if they have changed.
export function setUpHoldersDialog(id, held) {
  setUp(id, {
    opened(form) {
      const now = held();
      form.elements.tokens.value = now.tokens.join(",");
      setText(form, "held", now.owners);
      setText(form, "tokens", now.tokens.join(", "));
      setText(form, "confirm", now.confirm);
    },
  });
}
