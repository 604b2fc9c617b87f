// A control with `data-matching` acts on all rows that match the list's filter. If the filter box has
// text that was not entered, a click loads the list with that text first, and is repeated there. So
// the action, the rows behind its dialog and the box always agree.

const STORAGE_KEY = "concord-pending-action";

// Without storage, as in some private modes, the user has to click again.
function remember(name) {
  try { sessionStorage.setItem(STORAGE_KEY, JSON.stringify({ path: location.pathname, name })); } catch { /* see above */ }
}

function takeRemembered() {
  try {
    const pending = JSON.parse(sessionStorage.getItem(STORAGE_KEY));
    sessionStorage.removeItem(STORAGE_KEY);
    return pending?.path === location.pathname ? pending.name : null;
  } catch {
    return null;
  }
}

export function applyBeforeActions(input) {
  document.addEventListener("click", (event) => {
    const control = event.target.closest("[data-matching]");
    if (control === null || input.value.trim() === "") return;
    event.preventDefault();
    event.stopPropagation();
    remember(control.dataset.matching);
    input.form.requestSubmit();
  }, { capture: true });

  // The page's own script sets up its buttons after this module. An invalid filter has no buttons.
  const name = takeRemembered();
  if (name !== null) setTimeout(() => document.querySelector(`[data-matching="${CSS.escape(name)}"]`)?.click());
}
