// Keeps the page of an open incident current. When an incident opens or ends, or an operator
// intervenes, the page is requested again and its `[data-refresh]` elements are replaced.
import { effect } from "@preact/signals-core";
import { duration, TIME_FORMATS } from "../format.js";
import { now } from "../live/clock.js";
import { fetchDocument } from "../live/fetched_page.js";
import { subscribe } from "../live/socket.js";
import { reportSource } from "../live/sources.js";
import { Topic } from "../live/topic.js";

const RETRY_MS = 5_000;
let latestRequest = 0;

function showDurations() {
  const at = now.value;
  for (const spot of document.querySelectorAll("[data-open-since]")) spot.textContent = duration(at - Number(spot.dataset.openSince));
}

async function refresh() {
  const request = ++latestRequest;
  const page = await fetchDocument().catch(() => null);
  if (request !== latestRequest) return;
  reportSource("incident", page === null ? "failing" : "current");
  if (page === null) {
    setTimeout(refresh, RETRY_MS);
    return;
  }
  for (const time of page.querySelectorAll("time[data-format]")) time.textContent = TIME_FORMATS[time.dataset.format](Date.parse(time.dateTime));
  for (const fresh of page.querySelectorAll("[data-refresh]")) {
    const old = document.getElementById(fresh.id);
    // Replacing an unchanged element would take away the keyboard focus.
    if (old !== null && !old.isEqualNode(fresh)) old.replaceWith(fresh);
  }
  showDurations();
}

export function followIncident() {
  // The first frame counts as a change, because the incident may have ended since the page was rendered.
  let known = null;
  const compare = ([markers]) => {
    const current = JSON.stringify([markers.incidents.map((each) => [each.id, each.status, each.ended_ms]), markers.interventions]);
    if (current !== known) refresh();
    known = current;
  };
  subscribe(new Topic("history:5m markers", { onSnap: (frame) => compare(frame.rows), onDelta: (frame) => compare(frame.up) }));
  effect(showDurations);
}
