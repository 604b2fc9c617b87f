// The status summary at the top of a lock's page.
import { duration } from "../format.js";
import { t, tn } from "../i18n.js";

const sentences = (...parts) => parts.filter(Boolean).join(" ");
const heldFor = (claim, now) => duration(now - (claim.since_ms ?? now));

function describeHolders({ kind, holding, holders: [first] }, now) {
  if (first === undefined) return t("The lock is held.");
  const values = { owner: first.owner, limit: first.limit, duration: heldFor(first, now) };
  if (kind === "barrier") return tn("{count} party was released.", "{count} parties were released together.", holding);
  if (kind === "election") return t("{owner} has been the leader for {duration}.", values);
  if (first.mode === "permit") return tn("{count} of {limit} permits is in use.", "{count} of {limit} permits are in use.", holding, values);
  if (first.mode !== "shared") return t("{owner} has held the lock for {duration}.", values);
  return holding === 1 ? t("{owner} is the only shared holder.", values) : t("{count} holders share the lock.", { count: holding });
}

function describeWaiters({ waiting, waiters: [first] }, now) {
  if (first === undefined) return t("No owner is waiting.");
  if (first.mode === "party") return tn("{count} of {limit} parties has arrived.", "{count} of {limit} parties have arrived.", waiting, { limit: first.limit });
  return tn("{count} owner has been waiting for {duration}.", "{count} owners are waiting, the first for {duration}.", waiting, { duration: heldFor(first, now) });
}

function describeRequest({ holders }, now) {
  const asked = holders.find((holder) => holder.revoked_ms);
  if (asked === undefined) return "";
  return sentences(
    asked.revoke_reason ? t("A release was requested: {reason}.", { reason: asked.revoke_reason }) : t("A release was requested."),
    asked.revoked_ms > now ? t("Lease renewal stops in {duration}.", { duration: duration(asked.revoked_ms - now) }) : t("Lease renewal has stopped."),
  );
}

function describeTimeouts({ holders }, now) {
  const holder = holders.find((each) => each.timeouts); // the oldest has the most
  if (holder === undefined) return "";
  const { count, last_ms } = holder.timeouts;
  return tn("{count} waiter timed out behind {owner}, {duration} ago.", "{count} waiters timed out behind {owner}, the last {duration} ago.",
    count, { owner: holder.owner, duration: duration(Math.max(0, now - last_ms)) });
}

// Return [icon, hue, headline, explanation].
export function summarize(row, state, now) {
  const lead = (...parts) => sentences(...parts, describeWaiters(row, now));
  const timeouts = describeTimeouts(row, now);
  const advice = timeouts && t("If the holder hangs, stop its process, or request or force the release.");
  const details = sentences(timeouts, describeRequest(row, now) || advice);
  switch (state) {
    case "disputed": return ["bad", "bad", row.disputed, t("Check the resource that this lock protects. The violation stays open until an operator acknowledges it.")];
    case "unknown": return ["unknown", "unknown", t("The current state is unknown."), t("Events were lost. The state will be correct again after the next resync from the store.")];
    case "free": return ["unlock", "idle", lead(row.kind === "barrier" && row.waiting ? "" : t("The lock is free.")), ""];
    case "ran_out": return ["clock", row.waiting ? "wait" : "idle", lead(t("The lease has expired.")),
      row.holding ? t("The next caller will acquire the lock. The former holder may not know this yet. Its transactions under the lock then roll back, but only a fencing token check stops its other writes.") : ""];
    case "handed": return ["arrow", "busy", lead(t("Handed to {owner}, which has not yet confirmed the grant.", row)), ""];
    case "ending": return ["clock", "wait", lead(describeHolders(row, now), t("The lease is not being renewed.")), details];
  }
  return ["lock", timeouts ? "wait" : "busy", lead(describeHolders(row, now)), details];
}

export const UNRECORDED_RELEASE = [
  "glass", "unknown", t("The lock was force-released."), t("The observer has not recorded the release yet. A waiter may already hold the lock."),
];
