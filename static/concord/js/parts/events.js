// Describe an event as [icon, hue, text].
import { number } from "../format.js";
import { t, tn } from "../i18n.js";
import { inBlockTerms, wasSkipped } from "../transaction/reducer.js";

const because = (event, reason) => (reason ? t("{event}: {reason}", { event, reason: inBlockTerms(reason) }) : event);
const actorOf = (data) => ({ actor: data.said?.actor ?? data.actor ?? t("an operator") });
const withReason = (event, data) => because(event, data.said?.reason ?? data.reason);

const LOCKS = {
  "lock.granted": ({ who }) => ["lock", "", who?.owner ? t("granted to {owner}", who) : t("granted")],
  "lock.handed": ({ who }) => ["arrow", "", who?.owner ? t("handed to {owner}", who) : t("handed to the next waiter")],
  "lock.waiting": ({ who }) => ["glass", "", who?.owner ? t("{owner} is waiting", who) : t("an owner is waiting")],
  "lock.renewed": () => ["clock", "", t("renewed")],
  "lock.released": () => ["unlock", "", t("released")],
  "lock.expired": () => ["clock", "wait", t("lease expired")],
  "lock.gave_up": ({ reason }) => (reason === "wait timed out" ? ["clock", "wait", t("a waiter timed out")] : ["ended", "", t("a waiter cancelled")]),
  "lock.forced": (data) => ["bolt", "wait", withReason(t("force-released by {actor}", actorOf(data)), data)],
  "lock.revoke_asked": (data) => ["send", "wait", withReason(t("release requested by {actor}", actorOf(data)), data)],
  "lock.release_refused": () => ["fence", "", t("a stale release was rejected")],
};

// `describe` receives the change's `amount` and the new `value`.
const counted = (icon, describe) => (data) => {
  const amount = data.after - data.before;
  let change = describe({ amount: `${amount > 0 ? "+" : ""}${number(amount)}`, value: number(data.after) });
  if (data.count > 1) change = tn("{change} ({count} change)", "{change} ({count} changes)", data.count, { change });
  if (!data.actor) return [icon, "", change];
  return ["user", "wait", because(t("{change} (operator {actor})", { change, actor: data.actor }), data.reason)];
};

const counterReset = counted("undo", (values) => t("reset to {value}, a change of {amount}", values));
const counterDeleted = counted("x", () => t("counter deleted"));

const COUNTERS = {
  "counter.added": counted("plus", (values) => t("changed by {amount} to {value}", values)),
  "counter.set": counted("reg", (values) => t("set to {value}, a change of {amount}", values)),
  "counter.compare_and_set": counted("check", (values) => t("compared and set to {value}, a change of {amount}", values)),
  "counter.reset": (data) => (data.deleted ? counterDeleted(data) : counterReset(data)),
  "counter.resynced": () => ["counter", "", t("resynchronized from the store")],
};

const CACHES = {
  "cache.flushed": (data) => ["send", "wait", because(t("flushed"), data.reason)],
  "cache.migrated": (data) => ["arrow", "wait", because(t("{key} migrated to {to}", data), data.reason)],
  "cache.drained": (data) => ["out", "wait", because(t("{node} drained", data), data.reason)],
  "cache.invalidated": (data) => ["x", "wait", because(t("{key} invalidated", { key: `${data.key}${data.all_below ? "…" : ""}` }), data.reason)],
};

// A queue event covers one or more messages.
const size = (data) => data.ids?.length ?? data.count ?? 0;
const moved = (data) => (data.to
  ? tn("{count} message moved to {queue} by {actor}", "{count} messages moved to {queue} by {actor}", size(data), { queue: data.to, ...actorOf(data) })
  : tn("{count} message moved by {actor}", "{count} messages moved by {actor}", size(data), actorOf(data)));

const QUEUES = {
  "message.published": (data) => ["send", "", tn("{count} message published", "{count} messages published", size(data))],
  "message.taken": (data) => ["busy", "", tn("{count} message reserved", "{count} messages reserved", size(data))],
  "message.extended": (data) => ["clock", "", tn("lease of {count} message extended", "leases of {count} messages extended", size(data))],
  "message.acked": (data) => ["ok", "ok", tn("{count} message acked", "{count} messages acked", size(data))],
  "message.retried": (data) => ["cycle", "wait", tn("{count} message failed, retry scheduled", "{count} messages failed, retry scheduled", size(data))],
  "message.released": (data) => ["undo", "", tn("{count} message released without processing", "{count} messages released without processing", size(data))],
  "message.lapsed": (data) => ["clock", "wait", tn("lease of {count} message expired", "leases of {count} messages expired", size(data))],
  "message.died": (data) => ["mail", "wait", tn("{count} message dead-lettered", "{count} messages dead-lettered", size(data))],
  "message.buried": (data) => ["mail", "wait", tn("{count} message arrived in the dead-letter queue", "{count} messages arrived in the dead-letter queue", size(data))],
  "message.expired": (data) => ["clock", "", tn("{count} message expired", "{count} messages expired", size(data))],
  "message.refused": (data) => ["fence", "", tn("stale receipt of {count} message rejected", "stale receipts of {count} messages rejected", size(data))],
  "message.arrived": (data) => ["arrow", "", tn("{count} message moved here", "{count} messages moved here", size(data))],
  "message.redriven": (data) => ["undo", "busy", withReason(tn("{count} message redriven by {actor}", "{count} messages redriven by {actor}", size(data), actorOf(data)), data)],
  "message.moved": (data) => ["arrow", "", withReason(moved(data), data)],
  "message.purged": (data) => ["x", "wait", withReason(tn("{count} message purged by {actor}", "{count} messages purged by {actor}", size(data), actorOf(data)), data)],
  "queue.declared": () => ["plus", "", t("declared")],
  "queue.paused": (data) => (Number(data.publishing) || Number(data.consuming)
    ? ["pause", "wait", withReason(t("paused by {actor}", actorOf(data)), data)]
    : ["play", "", withReason(t("resumed by {actor}", actorOf(data)), data)]),
};

function begun({ of, branches, register }) {
  const count = of ?? branches?.length ?? 0;
  if (!register || register === "database") return tn("started; {count} branch durable", "started; {count} branches durable", count);
  return tn("started; {count} branch durable, decided by {register}", "started; {count} branches durable, decided by {register}", count,
    { register: register === "paxos" ? t("the quorum") : register });
}

function voted(data, location) {
  if (wasSkipped(data)) return ["ended", "", t("skipped, because another branch had voted no")];
  if (data.vote === "no") return ["x", "", because(t("voted no"), data.reason)];
  if (data.vote === "read_only") return ["check", "", t("voted read only")];
  if (data.actual === "committed") {
    return ["check", "ok", location ? t("voted yes and committed immediately on {location}", { location }) : t("voted yes and committed immediately")];
  }
  return ["check", "ok", location ? t("voted yes, prepared on {location}", { location }) : t("voted yes, prepared")];
}

const RESENT = { prepare: t("resent prepare"), precommit: t("resent pre-commit"), finish: t("resent the outcome") };
const FAILED = { prepare: t("prepare failed"), precommit: t("pre-commit failed"), finish: t("applying the outcome failed") };

// Stored events have no attempt number. `withAttempts()` adds it where the history is known.
function resent({ phase, attempt }) {
  const event = RESENT[phase] ?? phase;
  return attempt ? t("{event}, attempt {attempt}", { event, attempt }) : event;
}

const FINISHED = {
  committed: ["ok", "ok", t("applied commit")],
  aborted: ["ended", "", t("rolled back")],
  read_only: ["ended", "", t("had nothing to apply")],
  heuristic_commit: ["bolt", "bad", t("was committed against the decision")],
  heuristic_rollback: ["bolt", "bad", t("was rolled back against the decision")],
  heuristic_hazard: ["bolt", "bad", t("finished with an unknown result")],
};

function ended({ outcome, heuristic }) {
  const committed = outcome === "committed";
  const event = committed ? t("finished: committed") : t("finished: aborted");
  if (heuristic) return ["bolt", "bad", t("{event}, heuristic {heuristic}", { event, heuristic })];
  return committed ? ["ok", "ok", event] : ["ended", "", event];
}

const INTERVENTIONS = {
  retry: (data) => t("retried by {actor}", data),
  commit: (data) => t("commit requested by {actor}", data),
  abort: (data) => t("abort requested by {actor}", data),
  done_by_hand: (data) => t("marked as done by hand by {actor}", data),
  acknowledge: (data) => t("acknowledged by {actor}", data),
};

const TRANSACTIONS = {
  "transaction.begun": (data) => ["tx", "", begun(data)],
  "branch.enlisted": (data) => ["plus", "", tn("enlisted {count} more branch", "enlisted {count} more branches", data.of ?? data.branches?.length ?? 0)],
  "branch.sent": (data) => ["send", "", resent(data)],
  "branch.voted": voted,
  "branch.precommitted": () => ["check", "", t("pre-committed")],
  "transaction.decided": ({ outcome, reason }) => (outcome === "committed"
    ? ["reg", "ok", because(t("decided: commit"), reason)] : ["reg", "", because(t("decided: abort"), reason)]),
  "branch.delayed": ({ phase, error }) => ["cut", "wait", because(FAILED[phase] ?? phase, error)],
  "branch.finished": ({ actual }) => FINISHED[actual] ?? ["unknown", "", String(actual)],
  "transaction.continued": () => ["arrow", "", t("continuation queued")],
  "transaction.ended": ended,
  "transaction.resolved": (data) => ["user", "wait", because(INTERVENTIONS[data.action]?.(data) ?? data.action, data.reason)],
};

const DESCRIBERS = { ...LOCKS, ...COUNTERS, ...CACHES, ...QUEUES, ...TRANSACTIONS };

// `location` is where the event's branch runs, if it is known.
export function describeEvent(event, location = "") {
  const describe = DESCRIBERS[event.kind];
  return describe ? describe(event.data ?? {}, location) : ["unknown", "", event.kind];
}

// The events of an `atomic()` block, without the protocol's terms.
const BLOCKS = {
  "transaction.begun": () => ["tx", "", t("commit started")],
  "branch.sent": () => ["send", "", t("retried")],
  "branch.voted": ({ vote, actual, reason }) => (vote === "no"
    ? ["x", "", because(t("could not commit"), reason)] : FINISHED[actual] ?? ["check", "ok", t("ready to commit")]),
  "transaction.decided": ({ outcome, reason }) => TRANSACTIONS["transaction.decided"]({ outcome, reason: outcome === "committed" ? "" : reason }),
  "branch.delayed": ({ error }) => ["cut", "wait", because(t("failed"), error)],
};

// The events of a queue whose messages are tasks.
const TASKS = {
  "message.published": (data) => ["send", "", tn("{count} task enqueued", "{count} tasks enqueued", size(data))],
  "message.taken": (data) => ["busy", "", tn("{count} task started", "{count} tasks started", size(data))],
  "message.extended": (data) => ["clock", "", tn("{count} task still running", "{count} tasks still running", size(data))],
  "message.acked": (data) => ["ok", "ok", tn("{count} task finished", "{count} tasks finished", size(data))],
  "message.retried": (data) => ["cycle", "wait", tn("{count} task failed, retry scheduled", "{count} tasks failed, retry scheduled", size(data))],
  "message.released": (data) => ["undo", "", tn("{count} task postponed", "{count} tasks postponed", size(data))],
  "message.lapsed": (data) => ["clock", "wait", tn("{count} task lost its worker", "{count} tasks lost their worker", size(data))],
  "message.died": (data) => ["mail", "wait", tn("{count} task failed, no retry left", "{count} tasks failed, no retry left", size(data))],
  "message.buried": (data) => ["mail", "wait", tn("{count} failed task stored", "{count} failed tasks stored", size(data))],
};

const preferring = (describers) => (event) => describers[event.kind]?.(event.data ?? {}) ?? describeEvent(event);
export const describeBlockEvent = preferring(BLOCKS);
export const describeTaskEvent = preferring(TASKS);
