// The list of caches, with their hit rates and staleness. Its columns are in `columns/caches.html`.
import { computed, signal } from "@preact/signals-core";
import "@preact/signals";
import "../shell.js";
import { data, shell } from "../boot.js";
import { CacheState, ifFresh, Stat, stateNow } from "../cache/components.js";
import { ABSENT, FETCHED, hitShare, HITS, LAG, most, readRate, readsOf, recent, STALE, sum } from "../cache/state.js";
import { percent } from "../cache/summary.js";
import { duration, figure, number, micros } from "../format.js";
import { t, tn } from "../i18n.js";
import { dataStale } from "../live/freshness.js";
import { rowComponent } from "../live/row_template.js";
import { subscribe } from "../live/socket.js";
import { Topic } from "../live/topic.js";
import { HistoryCharts } from "../parts/history_chart.js";
import { selectable } from "../parts/selection.js";
import { cacheUrl, Fragment, html, mount } from "../ui.js";

const isKnown = (row) => !dataStale.value && stateNow(row) !== "unknown";

// The value of each sortable column, or null. Mirrors `dashboard/caches/list_views.py`.
const VALUES = {
  name: (row) => row.id,
  state: stateNow,
  policy: (row) => row.policy,
  reads: (row) => (stateNow(row) === "unknown" ? null : readRate(recent(row, shell))),
  hit_rate: (row) => hitShare(recent(row, shell)),
  staleness: (row) => (sum(row.buckets, HITS) ? most(row.buckets, STALE) : null),
  unflushed: (row) => (isKnown(row) ? row.journal?.journal ?? null : null),
};

const rows = signal(data.rows);
const sorted = computed(() => {
  if (!data.sort) return rows.value;
  const value = VALUES[data.sort.replace("-", "")], sign = data.sort.startsWith("-") ? -1 : 1;
  const compare = (a, b) => (a === null || b === null ? (a === null) - (b === null) : sign * ((a > b) - (a < b)));
  return [...rows.value].sort((a, b) => compare(value(a), value(b)));
});

// The buckets of all caches, added together.
const together = computed(() => {
  const known = rows.value.filter((row) => row.buckets.length);
  if (known.length === 0) return [];
  return known[0].buckets.map((first, i) => first.map((at, column) => (column === 0 ? at : known.reduce((total, row) => total + row.buckets[i][column], 0))));
});

function Stats() {
  const all = together.value, some = all.slice(-shell.recent_buckets);
  const total = sum(some, HITS) + sum(some, FETCHED);
  const above = rows.value.reduce((count, row) => count + row.above, 0);
  const unproven = rows.value.filter((row) => ["unknown", "gap"].includes(stateNow(row)));
  const journals = rows.value.map((row) => row.journal).filter(Boolean);
  const oldest = Math.max(0, ...journals.map((each) => each.oldest_s)) * 1000;
  const areJournalsKnown = rows.value.every((row) => !row.journal || isKnown(row));
  const missRate = ifFresh(percent(total ? sum(some, ABSENT) / total : null));
  return html`<${Fragment}>
    <${Stat} label=${t("Local hit rate")} value=${ifFresh(percent(hitShare(some), ""))} unit="%" note=${tn("{count} cache", "{count} caches", rows.value.length)} spark=${all.filter(readsOf).map((bucket) => hitShare([bucket]))} />
    <${Stat} label=${t("Reads")} value=${ifFresh(figure(readRate(some)))} unit=${t("/s")} note=${t("miss rate {share}", { share: missRate })} spark=${all.map(readsOf)} />
    <${Stat} label=${t("Staleness violations")} value=${number(above)} note=${t("reads staler than promised")} hue=${above ? "wait" : ""} />
    ${journals.length ? html`<${Stat} label=${t("Unflushed writes")} value=${areJournalsKnown ? number(journals.reduce((count, each) => count + each.journal, 0)) : "–"} note=${areJournalsKnown ? t("oldest {age}", { age: duration(oldest) }) : t("unknown")} hue=${oldest > shell.unflushed_ms ? "wait" : ""} />`
      : html`<${Stat} label=${t("Invalidation lag")} value=${ifFresh(micros(Math.max(0, ...rows.value.map((row) => most(row.buckets, LAG)))))} note=${t("highest in 5 min")} />`}
    <${Stat} icon=${unproven.length ? "unknown" : ""} label=${t("Unverified caches")} value=${ifFresh(number(unproven.length))} note=${dataStale.value ? t("unknown") : unproven.map((row) => row.id).join(", ") || t("all are reporting")} /><//>`;
}

function derive(row) {
  return {
    url: cacheUrl(row.id),
    state: stateNow(row),
    reads_per_s: isKnown(row) ? VALUES.reads(row) : null,
    hit_share: isKnown(row) ? VALUES.hit_rate(row) : null,
    stale_us: isKnown(row) ? VALUES.staleness(row) : null,
    unflushed: VALUES.unflushed(row),
  };
}

const widgets = { state: ({ row }) => html`<${CacheState} state=${row.state} />` };
const Row = rowComponent({ derive, widgets });

mount("stats", Stats);
mount("rows", () => sorted.value.map((row) => html`<${Row} key=${row.id} id=${row.id} row=${row} />`));
mount("history", () => html`<${HistoryCharts} group="caches" />`);
selectable(document.getElementById("rows"));

function applyUpdate(frame) {
  if (frame.agg.rows === undefined) return;
  rows.value = frame.agg.rows;
  document.getElementById("empty").hidden = frame.agg.rows.length > 0;
}
subscribe(new Topic("caches", { onSnap: applyUpdate, onDelta: applyUpdate }));
