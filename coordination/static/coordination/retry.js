// Opens a page that could not be read, as soon as it can be. The admin and the dashboard share this
// script. If the failure answered a POST, `data-retry` names the form's page: the POST is never repeated.
(() => {
  const PAUSE_MS = 2_000;
  const TIMEOUT_MS = 60_000;
  const formPage = document.currentScript.dataset.retry;

  // A redirect or a refusal is an answer too: the browser then shows the login page or the reason.
  async function isBack() {
    const options = { headers: { "Concord-Background": "1" }, redirect: "manual", signal: AbortSignal.timeout(TIMEOUT_MS) };
    const response = await fetch(formPage || location.href, options);
    if (response.status >= 500) return false;
    return new DOMParser().parseFromString(await response.text(), "text/html").querySelector("script[data-retry]") === null;
  }

  function isInUse() {
    const field = document.activeElement;
    return document.querySelector("dialog[open]") !== null || (field?.matches("input") && field.value !== field.defaultValue);
  }

  async function check() {
    const startedAt = performance.now();
    if (!document.hidden && await isBack().catch(() => false) && !isInUse()) {
      if (formPage) location.replace(formPage.split("#")[0]);
      else location.reload();
      return;
    }
    // A server that is slow to fail is asked less often.
    setTimeout(check, PAUSE_MS + 2 * (performance.now() - startedAt));
  }

  if (formPage) history.replaceState(null, "", formPage); // so that a reload does not post again
  setTimeout(check, PAUSE_MS);
})();
