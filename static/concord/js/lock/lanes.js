// Compute the timeline layout of a lock's holders and waiters for a given width.
import { shell } from "../boot.js";
import { duration, clock } from "../format.js";
import { t } from "../i18n.js";
import { LabelSpace, letters } from "../transaction/axis.js";

export const LANE = 44, HEAD = 28, BAR = 20, THIN = 14;
const LEFT = 14, RIGHT = 26, LANES_MAX = 10, LETTER = 6.4, BAR_MIN = 5, SOLID_BELOW = 24, FITTED_GRANTS = 12;
// The round lengths of a window and of the distance between its ticks, in milliseconds.
const STEPS = [0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 180, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, 86_400].map((s) => s * 1000);
const roundUp = (ms) => STEPS.find((step) => step >= ms) ?? Math.ceil(ms / STEPS.at(-1)) * STEPS.at(-1);

export const middle = (lane) => HEAD + lane * LANE + LANE / 2;
export const tokenTail = (token) => `…${token.slice(-4)}`;

// Return when a grant ended. An expired lease emits no event until another caller requests the
// lock.
export const endOf = (grant, now) => grant.ended ?? (grant.until <= now ? grant.until : null);
export const statusOf = (grant, now) => (grant.ended !== null ? grant.how || "released" : grant.until <= now ? "expired" : "held");

// Merge the record's holders into the grant history. The record is newer, so its values win.
export function merged(row, grants) {
  const known = new Map(grants.map((grant) => [grant.token, grant]));
  for (const holder of row?.holders ?? []) {
    const grant = known.get(holder.token);
    known.set(holder.token, {
      token: holder.token, owner: holder.owner, mode: holder.mode, granted: holder.since_ms,
      until: holder.until_ms, ended: null, how: "", waited: holder.waited_ms ?? grant?.waited ?? null, actor: "", reason: "",
    });
  }
  const held = new Set((row?.holders ?? []).map((holder) => holder.token));
  const size = (a, b) => (BigInt(a.token) < BigInt(b.token) ? 1 : -1);
  // A grant that is no longer held, but whose end has not been read yet, ended no later than the
  // record's last change.
  return [...known.values()].map((grant) => held.has(grant.token) || grant.ended !== null || row === null ? grant
    : { ...grant, ended: Math.max(grant.granted, Math.min(grant.until, row.changed)), how: grant.how }).sort(size);
}

function order(row, grants, start, now) {
  const lanes = new Map();
  const add = (owner, note) => {
    if (!lanes.has(owner)) lanes.set(owner, { name: owner, note });
  };
  for (const holder of row.holders) add(holder.owner, holder.state === "handed" ? t("handed over") : t("holder"));
  row.waiters.forEach((waiter, i) => add(waiter.owner, t("waiter {place}", { place: i + 1 })));
  for (const grant of grants) if ((endOf(grant, now) ?? now) >= start) add(grant.owner, t("former holder"));
  return [...lanes.values()];
}

// Return the start and end of a window in which the latest grants are wide enough to read. For an
// unused lock, the window ends with the last activity, not with the present.
function fittedWindow(row, grants, refusals, now) {
  const latest = grants.slice(0, FITTED_GRANTS);
  const times = [
    ...latest.flatMap((grant) => [grant.granted, endOf(grant, now) ?? now]),
    ...row.waiters.flatMap((waiter) => [waiter.since_ms ?? now, now]),
    ...refusals.slice(0, 1).map((refusal) => refusal.at).filter((at) => at > latest[0]?.granted),
  ];
  if (times.length === 0) return [now - 1000, now];
  const first = Math.min(...times), last = Math.max(...times);
  const inUse = row.waiters.length > 0 || latest.some((grant) => endOf(grant, now) === null);
  // A round length keeps the picture from rescaling every second.
  return [last - roundUp(Math.max(last - first, inUse ? 1000 : 0)), last];
}

function ticks(start, end, x, width) {
  const step = roundUp((end - start) / Math.max(2, Math.floor(width / 110)));
  const found = [];
  for (let at = Math.ceil(start / step) * step; at <= end; at += step) {
    if (x(at) - LEFT > 30 && x(end) - x(at) > 20) found.push({ x: x(at), text: clock(at, step < 1000) });
  }
  return found;
}

// A bar that is too narrow for a label gets a solid colour, so that it stands out from its lane.
const extent = (from, to) => ({ x: from, width: Math.max(BAR_MIN, to - from), solid: to - from < SOLID_BELOW });

function titleOf({ token, owner }, how, end) {
  const [status] = shell.labels.grants[how] ?? shell.labels.grants.released;
  return end === null || how === "unseen" ? t("Token {token}, {owner}: {status}", { token, owner, status })
    : t("Token {token}, {owner}: {status} at {time}", { token, owner, status, time: clock(end) });
}

const HUES = { held: "busy", released: "idle", expired: "wait", forced: "wait", unseen: "unknown" };
const REJECTED = {
  write: (values) => t("write with {token} rejected", values),
  commit: (values) => t("commit with {token} rejected", values),
  release: (values) => t("release with {token} rejected", values),
  renewal: (values) => t("renewal with {token} rejected", values),
};

// `windowMs` is the length of the time axis, or null to fit it to the latest activity.
export function layout({ row, grants, refusals, now, windowMs, width }) {
  const [start, last] = windowMs === null ? fittedWindow(row, grants, refusals, now) : [now - windowMs, now];
  const right = width - RIGHT;
  const x = (at) => LEFT + ((Math.max(start, Math.min(last, at)) - start) / (last - start)) * (right - LEFT);
  const every = order(row, grants, start, now);
  const lanes = every.slice(0, LANES_MAX);
  const place = new Map(lanes.map((lane, i) => [lane.name, i]));
  const bars = [], marks = [], small = [];
  const places = new LabelSpace();
  // Place a label on whichever side is free. If neither is, only the tooltip shows the text.
  const label = (lane, left, after, text) => {
    const y = middle(lane);
    if (after + letters(text) * LETTER < right && places.claim(after, y, letters(text))) return ["start", after];
    const begin = left - letters(text) * LETTER;
    return begin > LEFT && places.claim(begin, y, letters(text)) ? ["end", left] : null;
  };
  for (const grant of grants) {
    const lane = place.get(grant.owner);
    const end = endOf(grant, now);
    if (lane === undefined || (end ?? now) < start) continue;
    const how = statusOf(grant, now);
    const from = x(grant.granted), to = x(end ?? last);
    const text = tokenTail(grant.token);
    const inside = to - from > letters(text) * LETTER + (how === "released" ? 14 : 26);
    places.claim(from, middle(lane), (to - from) / LETTER);
    if (!inside) small.push({ key: `l${grant.token}`, lane, from, to, text });
    bars.push({
      key: `g${grant.token}`, lane, ...extent(from, to), height: BAR, hue: HUES[how] ?? "idle",
      icon: how === "held" ? "lock" : how === "expired" ? "clock" : how === "forced" ? "bolt" : null,
      text: inside ? text : "", title: titleOf(grant, how, end),
    });
  }
  row.waiters.forEach((waiter) => {
    const lane = place.get(waiter.owner);
    if (lane === undefined) return;
    const from = x(waiter.since_ms ?? now);
    const text = t("waiting {duration}", { duration: duration(now - (waiter.since_ms ?? now)) });
    const fits = from - LEFT > letters(text) * LETTER + 8 && places.claim(from - 6 - letters(text) * LETTER, middle(lane), letters(text) + (x(last) - from) / LETTER);
    bars.push({ key: `w${waiter.id}`, lane, ...extent(from, x(last)), height: THIN, hue: "wait", icon: null, text: "", title: text });
    if (fits) marks.push({ key: `t${waiter.id}`, lane, x: from - 6, text, hue: "wait", anchor: "end" });
  });
  for (const refusal of refusals) {
    const lane = place.get(refusal.owner);
    if (lane === undefined || refusal.at < start) continue;
    const at = x(refusal.at);
    const title = REJECTED[refusal.verb]({ token: tokenTail(refusal.token) });
    const short = t("{token} rejected", { token: tokenTail(refusal.token) });
    places.claim(at - 7, middle(lane), 14 / LETTER);
    const sides = [at - 16, at + 16];
    const [text, side] = [title, short].map((each) => [each, label(lane, ...sides, each)]).find(([, found]) => found !== null) ?? ["", null];
    const [anchor, textX] = side ?? ["start", 0];
    marks.push({ key: `r${refusal.at}${refusal.token}${refusal.what}`, lane, at, icon: "fence", title, text, hue: "", anchor, x: textX });
  }
  for (const { key, lane, from, to, text } of small) {
    const [anchor, textX] = label(lane, from - 9, to + 9, text) ?? [null, 0];
    if (anchor !== null) marks.push({ key, lane, text, hue: "mono", anchor, x: textX });
  }
  return { lanes, bars, marks, ticks: ticks(start, last, x, width), edge: right, now: last >= now ? x(last) : null, width, height: HEAD + Math.max(1, lanes.length) * LANE, more: every.length - lanes.length };
}
