// The state of each source of the page's data, such as a topic: "loading", "current" or "failing".
// The page is live only while all are current. A page without a source is a snapshot.
import { computed, signal } from "@preact/signals-core";

const states = signal(new Map());

export const sourceStates = computed(() => [...states.value.values()]);

export function reportSource(name, state) {
  if (states.peek().get(name) !== state) states.value = new Map(states.peek()).set(name, state);
}

export function forgetSource(name) {
  states.value = new Map([...states.peek()].filter(([source]) => source !== name));
}
