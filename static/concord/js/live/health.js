// The health that this page can vouch for.
import { computed } from "@preact/signals-core";
import { t } from "../i18n.js";
import { isConnected, isServerBlind, reportedHealth } from "./socket.js";

const UNKNOWN = { status: "unknown", headline: t("Status unknown"), problems: [], notices: [] };

// What health last reported about objects. Losing the server solves none of these problems.
let lastFindings = [];
export const findings = computed(() => {
  lastFindings = reportedHealth.value?.findings ?? lastFindings;
  return lastFindings;
});

// The status is unknown if the page has lost its server, or if the server reports no problem
// although it cannot read the coordinator's database.
export const health = computed(() => {
  const reported = reportedHealth.value;
  if (reported === null || !isConnected.value) return UNKNOWN;
  return isServerBlind.value && reported.status === "ok" ? UNKNOWN : reported;
});
