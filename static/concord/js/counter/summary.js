// The status summary at the top of a counter's page.
import { duration, figure, number, signed } from "../format.js";
import { t } from "../i18n.js";
import { rateAt } from "./state.js";

const CHANGES = {
  "counter.added": (values) => t("{source} changed the value by {amount}, {duration} ago.", values),
  "counter.set": (values) => t("{source} set the value, a change of {amount}, {duration} ago.", values),
  "counter.compare_and_set": (values) => t("{source} compared and set the value, a change of {amount}, {duration} ago.", values),
  "counter.reset": (values) => t("{source} reset the value, a change of {amount}, {duration} ago.", values),
};

function lately({ last, changed, rates }, now) {
  if (last === null) return t("No change has been recorded.");
  const source = last.actor || last.node || t("An unknown client");
  const change = (CHANGES[last.kind] ?? CHANGES["counter.added"])({ source, amount: signed(last.after - last.before), duration: duration(now - changed) });
  const rate = rateAt(rates, now);
  return rate > 0 ? `${change} ${t("{rate} changes per second over the last minute.", { rate: figure(rate) })}` : change;
}

const describeValue = (row) => t("The value is {value}.", { value: number(row.value) });

// Return [icon, hue, headline, explanation].
export function summarize(row, state, now) {
  const values = { value: number(row.value) };
  switch (state) {
    case "disputed": return ["bad", "bad", t("The value is {value}, but it is disputed.", values), t("Check the value against the data that it counts. The violation stays open until an operator acknowledges it.")];
    case "unknown": return ["unknown", "unknown", t("The current state is unknown."), t("Events were lost. The next change or a resync from the store will restore the value.")];
    case "deleted": return ["x", "idle", t("The counter was deleted."), t("The next write creates it again. Otherwise, this page is removed when its history expires.")];
    case "at_bound": return ["bar", "wait", row.value === row.minimum ? t("The value is {value}. This is the minimum, so changes beyond it are rejected.", values)
      : t("The value is {value}. This is the maximum, so changes beyond it are rejected.", values), lately(row, now)];
    case "counting": return ["counter", "busy", describeValue(row), lately(row, now)];
  }
  return ["ended", "idle", describeValue(row), lately(row, now)];
}

// Return the summary of a value that the operator has written and the observer has not recorded yet.
export const summarizeUnrecorded = (row) =>
  ["glass", "unknown", describeValue(row), t("The observer has not recorded this change yet. The chart and the changes below are older.")];
