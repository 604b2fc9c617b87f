// The charts of each primitive. A line is [series name, label, hue].
import { number, span } from "../format.js";
import { t } from "../i18n.js";

// Keep two significant digits of a small value, so that a rare event does not read as zero.
const plain = (value) => (value >= 100 ? number(value) : String(Number(value < 1 ? value.toPrecision(2) : value.toFixed(1))));
const time = (ms) => (ms > 0 && ms < 10 ? t("{count} ms", { count: plain(ms) }) : span(ms));
const percent = (value) => `${plain(value)} %`;

const chart = (id, title, lines, options = {}) =>
  ({ id, title, format: plain, lines: lines.map(([name, label, hue]) => ({ name, label, hue })), ...options });

export const GROUPS = {
  transactions: {
    title: t("Transactions"),
    charts: [
      chart("transactions", t("Transactions per second"), [["committed", t("Committed"), "ok"], ["aborted", t("Aborted"), "bad"]]),
      chart("decide", t("Time to decide"), [["decide_ms", t("Mean"), "busy"], ["decide_ms_max", t("Longest"), "idle"]], { format: time }),
      chart("doubt", t("Transactions in doubt"), [["in_doubt", t("Peak in doubt"), "wait"]], { whole: true }),
    ],
  },
  celery: {
    title: t("Celery queues"),
    charts: [
      chart("celery-depth", t("Waiting tasks"), [["backlog", t("Peak waiting tasks"), "wait"]], { whole: true }),
      chart("celery-wait", t("Time waited"), [["wait_ms", t("Mean"), "busy"], ["wait_ms_max", t("Longest"), "idle"], ["oldest_ms", t("Still waiting"), "wait"]], { format: time }),
      chart("celery-runs", t("Runs per second"), [["runs", t("Runs"), "ok"], ["failures", t("Failed attempts"), "bad"]]),
    ],
  },
  locks: {
    title: t("Locks"),
    charts: [
      chart("locks", t("Lock requests per second"), [["grants", t("Grants"), "ok"], ["waits", t("Waits"), "wait"]]),
      chart("conflicts", t("Deadlocks and stale writes"), [["deadlocks", t("Deadlocks"), "bad"], ["stale_writes", t("Stale writes"), "wait"]], { whole: true }),
    ],
  },
  counters: {
    title: t("Counters"),
    charts: [chart("counters", t("Counter changes per second"), [["changes", t("Changes"), "busy"]])],
  },
  queues: {
    title: t("Queues"),
    charts: [
      chart("queues", t("Messages per second"), [["published", t("Published"), "busy"], ["acked", t("Acked"), "ok"]]),
      chart("backlog", t("Backlog"), [["backlog", t("Peak ready messages"), "wait"]], { whole: true }),
      chart("dead", t("Dead letters"), [["dead", t("Peak dead letters"), "bad"]], { whole: true }),
    ],
  },
  caches: {
    title: t("Caches"),
    charts: [
      chart("caches", t("Cache hit rate"), [["hit_rate", t("Local hit rate"), "ok"]], { format: percent, top: 100 }),
      chart("staleness", t("Cache staleness"), [["stale_ms", t("Highest staleness"), "busy"]], { format: time }),
    ],
  },
};

const COMMITS = chart("commits", t("Commits per second"), [["committed", t("Committed"), "ok"]]);
const TASKS = chart("tasks", t("Tasks per second"), [["published", t("Enqueued"), "busy"], ["acked", t("Finished"), "ok"]]);

// The overview's chart for each primitive, the most important first. Failed commits are left to
// their panel: aborted transactions include refusals, and lack the blocks that failed early.
export const compactCharts = (hasOnlyTasks) => ({
  transactions: COMMITS,
  queues: hasOnlyTasks ? TASKS : GROUPS.queues.charts[0],
  celery: GROUPS.celery.charts[2],
  locks: GROUPS.locks.charts[0],
  counters: GROUPS.counters.charts[0],
  caches: GROUPS.caches.charts[0],
});
