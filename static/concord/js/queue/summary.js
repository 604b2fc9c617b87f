// The status summary of a queue, and the progress text of a bulk operation.
import { duration, number } from "../format.js";
import { t, tn } from "../i18n.js";

const sentences = (...parts) => parts.filter(Boolean).join(" ");

function describeDepth(row, now) {
  const counts = { ready: number(row.ready), in_flight: number(row.in_flight), delayed: number(row.delayed) };
  return sentences(
    row.counts ? t("{ready} ready, {in_flight} in flight and {delayed} delayed.", counts) : t("{ready} ready and {delayed} delayed.", counts),
    row.oldest !== null && t("The oldest ready message has waited {age}.", { age: duration(now - row.oldest) }));
}

function paused(row) {
  if (!row.publishing_paused) return [t("Consuming is paused."), t("Published messages wait. Consumers can still settle messages in flight.")];
  if (!row.consuming_paused) return [t("Publishing is paused."), t("Publishing raises QueuePaused. Queued messages are still delivered.")];
  return [t("Publishing and consuming are paused."), t("Publishing raises QueuePaused. Consumers can still settle messages in flight.")];
}

function describeBacklog({ acked, came, in_flight: inFlight }, depth) {
  if (acked.at(-1) > came.at(-1)) return [t("Consumers are working off a backlog."), depth];
  const isConsumed = inFlight > 0 || acked.at(-1) > 0;
  return [t("The queue is backing up."), sentences(depth, isConsumed ? t("Messages arrive faster than they are consumed.") : t("No message is in flight. Check that a consumer is running."))];
}

function describeDeadLetters(row, { count, holder }) {
  if (count === row.dead) return tn("{count} dead letter needs attention.", "{count} dead letters need attention.", count);
  return tn("The shared dead-letter queue {name} holds {count} message.", "The shared dead-letter queue {name} holds {count} messages.", row.dead, { name: holder });
}

// Return [icon, hue, headline, explanation]. `letters` is the page's summary of dead letters.
export function summarize(row, state, now, letters) {
  const [icon, hue, lead, sub] = describeState(row, state, now, letters);
  const limitation = !row.counts && t("Store {store} reports only queue lengths, so rates, consumers and the balance are unavailable.", { store: row.store });
  return [icon, hue, lead, sentences(sub, limitation)];
}

function describeState(row, state, now, letters) {
  const depth = describeDepth(row, now);
  switch (state) {
    case "disputed": return ["bad", "bad", row.disputed, t("The violation stays open until an operator acknowledges it.")];
    case "unknown": return row.seen === null
      ? ["unknown", "unknown", t("The queue has not been sampled yet."), t("This page shows only recorded events. Statistics appear after the first sample.")]
      : ["unknown", "unknown", t("The queue has not been sampled for {age}.", { age: duration(now - row.seen) }), t("This page shows the last known state. Check that the queue's store responds.")];
    case "paused": {
      const [lead, sub] = paused(row);
      return ["pause", "wait", lead, sentences(sub, depth)];
    }
    case "failing": return ["bad", "bad", t("Most attempts in this queue fail."), sentences(t("Open a recent message to see its error."), depth)];
    case "dead": return ["mail", "wait", describeDeadLetters(row, letters), depth];
    case "backing_up": return ["bar", "wait", ...describeBacklog(row, depth)];
    case "letters": {
      const count = row.ready + row.delayed;
      const lead = count ? tn("This dead-letter queue holds {count} dead letter.", "This dead-letter queue holds {count} dead letters.", count) : t("This dead-letter queue is empty.");
      return ["mail", "idle", lead, t("Messages stay here until an operator redrives, moves or purges them.")];
    }
    case "idle": if (!row.delayed) return ["ended", "idle", t("The queue is empty."), ""];
  }
  return ["ok", "idle", depth, ""];
}

// Return [title, progress].
export function describeBulkOperation({ verb, queue, to, done, at_most: total }) {
  const counts = { done: number(done), total: number(total) };
  if (verb === "redrive") return [t("Redrive to {queue}", { queue }), t("{done} of at most {total} redriven", counts)];
  if (verb === "move") return [t("Move from {queue} to {to}", { queue, to }), t("{done} of at most {total} moved", counts)];
  return [t("Purge of {queue}", { queue }), t("{done} of at most {total} purged", counts)];
}
