// Group the repeated attempts of a transaction's branches, so that its page does not grow with them.

const DRAWN_AT_EACH_END = 2;

const isRetry = ({ kind }) => kind === "branch.sent" || kind === "branch.delayed";

// Return lists of events. The resends and failures of one request share a list, until any other
// kind of event occurs. Every other event has a list of its own.
export function groupRetries(events) {
  const groups = [];
  const open = new Map();
  for (const event of events) {
    if (!isRetry(event)) {
      open.clear();
      groups.push([event]);
      continue;
    }
    const request = `${event.data.seq} ${event.data.phase}`;
    if (!open.has(request)) {
      open.set(request, []);
      groups.push(open.get(request));
    }
    open.get(request).push(event);
  }
  return groups;
}

// Return the events that a group's row counts: its failures, or else its resends.
export function countedEvents(group) {
  const failures = group.filter(({ kind }) => kind === "branch.delayed");
  return failures.length > 0 ? failures : group;
}

// Return the events without the middle of each long group.
export function thinRetries(events) {
  const omitted = new Set(groupRetries(events).flatMap((group) => group.slice(DRAWN_AT_EACH_END, -DRAWN_AT_EACH_END)));
  return events.filter((event) => !omitted.has(event));
}
