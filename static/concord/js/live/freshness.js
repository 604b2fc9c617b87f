// How current the page's data is. It is stale if the observer lags or has stopped, or if the page
// receives no updates.
import { computed } from "@preact/signals-core";
import { now } from "./clock.js";
import { feedStatus, observer, lastUpdateAt } from "./socket.js";

export const dataStale = computed(() => observer.value.is_stale || feedStatus.value === "stale");

// Return the time that the data describes: the server's time, or the time of the last progress
// while the data is stale. Derive states such as "expired" or "in doubt" from this, not from `now`.
export function dataNow() {
  if (observer.value.is_stale) return observer.value.as_of_ms;
  return feedStatus.value === "stale" ? lastUpdateAt() : now.value;
}

// The age of the data, or null if no observer has ever run.
export const dataAgeMs = computed(() => {
  if (observer.value.age_ms === null) return null;
  return dataStale.value ? Math.max(0, now.value - dataNow()) : observer.value.age_ms;
});
