// An estimate of the server's clock, updated once a second.
import { signal } from "@preact/signals-core";
import { shell } from "../boot.js";

let offset = shell.server_time - Date.now();

export const serverNow = () => Date.now() + offset;
export const now = signal(serverNow());

// Network delay can only make the server's clock seem slow, so the largest offset is the best
// estimate.
export function syncClock(serverTime) {
  const seen = serverTime - Date.now();
  offset = seen > offset || offset - seen > 2000 ? seen : offset - (offset - seen) * 0.05;
}

setInterval(() => { now.value = serverNow(); }, 1000);
