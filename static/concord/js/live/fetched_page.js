// Fetch the current page again, for the pages whose parts only the server renders.
const TIMEOUT_MS = 30_000;

// Return the new document and its data. Throw for a login or error page, whose data lacks `key`.
export async function fetchPage(key) {
  const response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const data = JSON.parse(page.getElementById("page-data").textContent);
  if (data?.[key] === undefined) throw new Error("The response is another page.");
  return { page, data };
}
