// Components for a lock: its state badge and its lease bar.
import { shell } from "../boot.js";
import { duration } from "../format.js";
import { t, tp } from "../i18n.js";
import { dataNow, dataStale } from "../live/freshness.js";
import { feedStatus } from "../live/socket.js";
import { html, Icon } from "../ui.js";
import { stateAt, stateLabel } from "./state.js";

export const MODES = { exclusive: tp("lock mode", "exclusive"), shared: tp("lock mode", "shared"), permit: tp("lock mode", "permit"), party: tp("lock mode", "party") };

// Without updates from the server, the state of a held lock is unknown. If only the observer is
// behind, the state is the one that it last recorded, as in the counts of the quick filters.
export function stateNow(row) {
  if (feedStatus.value === "stale" && row.holding && !row.disputed) return "unknown";
  return stateAt(row, dataNow(), shell);
}

export function LockState({ row, state, extra = "" }) {
  const [label, icon, hue] = shell.labels.locks[state];
  const picture = state === "held" ? shell.labels.kinds[row.kind] ?? icon : icon;
  return html`<span class=${`st ${extra}`.trim()} data-s=${hue}><${Icon} name=${picture} />${stateLabel(row, state, label)}</span>`;
}

export const share = (left, lease) => (lease > 0 ? Math.max(0, Math.min(100, (100 * left) / lease)) : 0);

// The remaining lease, as a bar and a duration. While the data is stale, the lease may have been
// renewed unnoticed.
export function Lease({ until, lease, state, holding }) {
  if (state === "unknown" || (holding && dataStale.value)) {
    return html`<span class="leasec"><svg class="lease" data-s="unknown" role="img" aria-label=${t("unknown")}><rect width="100%" height="6" rx="3" /></svg><span>${t("unknown")}</span></span>`;
  }
  if (!holding) return html`<span class="dim">–</span>`;
  const left = until === null ? 0 : until - dataNow();
  if (left <= 0) return html`<span class="dim">${t("expired {duration} ago", { duration: duration(-left) })}</span>`;
  return html`<span class="leasec"><svg class="lease" data-s=${state === "ending" ? "wait" : "busy"} role="img" aria-label=${t("{duration} of lease left", { duration: duration(left) })}>
    <rect width=${`${share(left, lease).toFixed(1)}%`} height="6" rx="3" /></svg><span>${duration(left)}</span></span>`;
}
