// Compute a cache's staleness state. Mirrors `dashboard/caches/rows.py`.
export const AT = 0, HITS = 1, FETCHED = 2, ABSENT = 3, STALE = 4, BOUND = 5, LAG = 6;
export const BUCKET_S = 10;

export const most = (buckets, column) => Math.max(0, ...buckets.map((bucket) => bucket[column]));
export const sum = (buckets, column) => buckets.reduce((total, bucket) => total + bucket[column], 0);
export const recent = (row, { recent_buckets: some }) => row.buckets.slice(-some);

export function stateAt(row, now, limits) {
  if (row.disputed) return "disputed";
  if (row.seen === null || now - row.seen > limits.cache_silent_ms) return "unknown";
  if (row.gap !== null && now - row.gap <= limits.cache_idle_ms) return "gap";
  if (row.heard === null || now - row.heard > limits.cache_idle_ms) return "idle";
  const late = most(recent(row, limits), STALE);
  return late > row.max_staleness * 1000 * limits.near_bound ? "near_bound" : "within";
}

// Return the share of reads that a local copy served, or null if there were no reads.
export function hitShare(buckets) {
  const hits = sum(buckets, HITS), reads = hits + sum(buckets, FETCHED);
  return reads ? hits / reads : null;
}

export const readsOf = (bucket) => bucket[HITS] + bucket[FETCHED];
export const readRate = (buckets) => (sum(buckets, HITS) + sum(buckets, FETCHED)) / Math.max(1, buckets.length * BUCKET_S);
