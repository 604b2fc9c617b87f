// The hash ring page. It polls the server, because the feed has no topic for membership.
import "@preact/signals";
import "../shell.js";
import { fetchDocument } from "../live/fetched_page.js";
import { reportSource } from "../live/sources.js";

const EVERY_MS = 2_000;
const TIMEOUT_MS = 10_000;

const url = new URL(location.href);
url.searchParams.set("bare", "1");

// Replace one section, unless it has the focus. A section that is missing from the response is
// kept, such as the preview of a member that has since joined.
function replaceSection(part) {
  const current = document.getElementById(part.id);
  if (current === null || current.contains(document.activeElement) || current.isEqualNode(part)) return;
  const chosen = current.querySelector("select")?.value;
  for (const option of part.querySelectorAll("option")) option.selected = option.value === chosen;
  current.replaceWith(part);
}

async function poll() {
  const parsed = await fetchDocument(url, TIMEOUT_MS);
  parsed.querySelectorAll("[data-now]").forEach(replaceSection);
  // If the store is unreachable, the response has only the error, and the old members stay.
  if (parsed.getElementById("members") === null) throw new Error();
}

async function pollForever() {
  if (!document.hidden) reportSource("ring", await poll().then(() => "current", () => "failing"));
  setTimeout(pollForever, EVERY_MS);
}
if (document.getElementById("members") !== null) {
  reportSource("ring", "current");
  setTimeout(pollForever, EVERY_MS);
}
