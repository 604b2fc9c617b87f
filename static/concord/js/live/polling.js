// Keeps a page up to date without a WebSocket, by requesting a snapshot of every topic.
import { shell } from "../boot.js";

const TIMEOUT_MS = 10_000;
const RETRY_MS = 2_500;
const SIGNED_OUT = 401;
const FORBIDDEN = 403;

const lastContent = new Map(); // topic name → its last snapshot, as text

export const forgetSnapshot = (name) => lastContent.delete(name);

// Return false for a snapshot that equals the previous one, so that the page is not rendered again.
function isNew(frame) {
  if (frame.t !== "snap") return true;
  const content = JSON.stringify([frame.rows, frame.agg, frame.ev]);
  if (lastContent.get(frame.topic) === content) return false;
  lastContent.set(frame.topic, content);
  return true;
}

// Return the frames of one poll, or none if it failed.
async function fetchFrames(topics) {
  const query = new URLSearchParams();
  for (const topic of topics.values()) {
    query.append("topic", topic.name);
    if (topic.filter) query.set("filter", topic.filter);
  }
  try {
    const response = await fetch(`${shell.poll}?${query}`, { redirect: "manual", signal: AbortSignal.timeout(TIMEOUT_MS) });
    // After a reload, the server shows the login page or the missing permission. A proxy's own
    // error page is not JSON, so it causes no reload.
    const body = response.type === "opaqueredirect" ? null : await response.json();
    if (body === null || response.status === SIGNED_OUT || response.status === FORBIDDEN) location.reload();
    return body?.frames ?? [];
  } catch {
    return []; // the indicator shows the page as stale
  }
}

// Poll until the page is closed, one request at a time. A hidden tab sends no requests.
// `onFailure` is called when polls fail repeatedly.
export function startPolling(topics, onFrame, onFailure) {
  let failures = 0;
  async function poll() {
    if (document.hidden) {
      document.addEventListener("visibilitychange", poll, { once: true });
      return;
    }
    const startedAt = performance.now();
    const frames = await fetchFrames(topics);
    // Pause for at least as long as the request took, so that a slow server is polled less often.
    const elapsed = performance.now() - startedAt;
    const hasSucceeded = frames.length > 0 && frames.every((frame) => frame.t !== "err");
    setTimeout(poll, hasSucceeded ? Math.max(shell.poll_ms - elapsed, elapsed) : RETRY_MS);
    failures = frames.length > 0 ? 0 : failures + 1;
    if (failures > 1) onFailure();
    frames.filter(isNew).forEach(onFrame);
  }
  setTimeout(poll); // after the page's script has subscribed
}
