// Fetch a page in the background, for the pages whose parts only the server renders.
const TIMEOUT_MS = 30_000;
const SIGNED_OUT = 401;
const FORBIDDEN = 403;

// The header keeps the server from spending the user's messages on a response that is not shown.
export const fetchInBackground = (url, { timeoutMs, ...options }) => fetch(url, {
  ...options, headers: { "Concord-Background": "1" }, redirect: "manual", signal: AbortSignal.timeout(timeoutMs),
});

export const parseHtml = async (response) => new DOMParser().parseFromString(await response.text(), "text/html");

export const isSignedOut = (response) => response.type === "opaqueredirect" || response.status === SIGNED_OUT;

// Return the document at `url`. Throw for any other response than that page.
export async function fetchDocument(url = location.href, timeoutMs = TIMEOUT_MS) {
  const response = await fetchInBackground(url, { timeoutMs });
  // After a reload, the server shows the login page or the missing permission.
  if (isSignedOut(response) || response.status === FORBIDDEN) location.reload();
  if (!response.ok) throw new Error(`The server answered with status ${response.status}.`);
  return parseHtml(response);
}

// Return the current page's new document and its data. Throw if that data lacks `key`.
export async function fetchPage(key) {
  const page = await fetchDocument();
  const data = JSON.parse(page.getElementById("page-data").textContent);
  if (data?.[key] === undefined) throw new Error("The response is another page.");
  return { page, data };
}
