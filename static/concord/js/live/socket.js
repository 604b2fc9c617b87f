// The tab's WebSocket. It reconnects automatically and reports how stale the page is. If the server
// has no socket, or the first attempt to connect fails, the page polls instead.
import { batch, signal, computed } from "@preact/signals-core";
import { shell } from "../boot.js";
import { serverNow, syncClock } from "./clock.js";
import { forgetSnapshot, startPolling } from "./polling.js";
import { forgetSource, reportSource, sourceStates } from "./sources.js";

const STALE_MS = 10_000;
const DEAD_MS = 16_000;
const RETRY_MS = 250;
const RETRY_MS_MAX = 10_000;
// Most outages are restarts, so the reconnect delay is capped at this for the first minute.
const RETRY_MS_SOON = 2_500;
const SOON_MS = 60_000;
const RESUBSCRIBE_MS = 5_000;
const CLOSE_SIGNED_OUT = 4401;
const CLOSE_FORBIDDEN = 4403;
const CLOSE_TOO_MANY = 4429;

export const seq = signal(shell.seq);
export const lag = signal(null);
export const rail = signal(null);
export const polling = signal(false);
export const observer = signal(shell.freshness);
export const reportedHealth = signal(shell.health);
// Why the server does not call this page's data current. Mirrors `StaleCause`.
const staleCause = signal("loading");
// Whether the server responds, but cannot read the coordinator's database.
export const isServerBlind = computed(() => staleCause.value === "database");

const open = signal(false);
const hasFailed = signal(false);
const lastFrameAt = signal(performance.now());
const clock = signal(performance.now());
const lastFreshAt = signal(performance.now());
// Whether the connection has been lost since the data was last current.
const wasDisconnected = signal(false);
const hidden = signal(false);

const silence = computed(() => Math.max(0, clock.value - lastFrameAt.value));
export const isConnected = computed(() => !hasFailed.value && silence.value < STALE_MS);
export const isReadFailing = computed(() => isConnected.value
  && (!["", "loading"].includes(staleCause.value) || sourceStates.value.includes("failing")));
const isCurrent = computed(() => open.value && isConnected.value && staleCause.value === ""
  && sourceStates.value.every((state) => state === "current"));

// The time since all of the page's data was last current.
export const age = computed(() => Math.max(0, clock.value - lastFreshAt.value));

// The status goes connecting → live ⇄ stale. It is paused while the tab is hidden.
export const feedStatus = computed(() => {
  if (hidden.value) return "paused";
  if (isCurrent.value) return "live";
  return wasDisconnected.value || isReadFailing.value || age.value >= STALE_MS ? "stale" : "connecting";
});

const topics = new Map();
let socket = null;
let everConnected = false;
let lastFreshServerTime = shell.server_time;
let connectingSince = 0;
let attempt = 0;
let timer = 0;

// Return the server's time at the last frame that had current data.
export const lastUpdateAt = () => lastFreshServerTime;

export function subscribe(topic) {
  topics.set(topic.name, topic);
  forgetSnapshot(topic.name);
  reportSource(topic.name, "loading");
  send(topic.request);
}

export function unsubscribe(name) {
  topics.delete(name);
  forgetSource(name);
  send({ t: "unsub", topic: name });
}

function send(frame) {
  if (socket?.readyState === WebSocket.OPEN) socket.send(JSON.stringify(frame));
}

function connect() {
  clearTimeout(timer);
  const scheme = location.protocol === "https:" ? "wss" : "ws";
  socket = new WebSocket(`${scheme}://${location.host}${shell.socket}?language=${shell.i18n.language}`);
  connectingSince = performance.now();
  const mine = socket;
  socket.onopen = () => {
    staleCause.value = "loading";
    for (const topic of topics.values()) {
      topic.reset();
      subscribe(topic);
    }
    if (document.hidden) send({ t: "pause" });
  };
  socket.onmessage = (event) => mine === socket && onFrame(JSON.parse(event.data));
  socket.onclose = (event) => mine === socket && closed(event.code);
}

const onFrame = (frame) => batch(() => applyFrame(frame));

function applyFrame(frame) {
  lastFrameAt.value = clock.value = performance.now();
  open.value = everConnected = true;
  hasFailed.value = false;
  attempt = 0;
  if (frame.server_time) syncClock(frame.server_time);
  // The server sends `hello` before it has read the feed's position.
  if (frame.seq !== undefined && frame.t !== "hello") seq.value = Math.max(frame.t === "d" ? seq.value : 0, frame.seq);
  if (frame.t === "hb") {
    lag.value = frame.lag_ms;
    staleCause.value = frame.cause;
    rail.value = frame.rail;
    if (frame.freshness) observer.value = frame.freshness;
    // A server that has just started sends no health yet, and is not blind.
    if (frame.health || isServerBlind.peek()) reportedHealth.value = frame.health ?? null;
  } else if (frame.t === "resync") {
    for (const topic of topics.values()) topic.reset();
  } else if (frame.topic) {
    deliver(frame);
  }
  if (isCurrent.peek()) {
    lastFreshAt.value = performance.now();
    lastFreshServerTime = serverNow();
    wasDisconnected.value = false;
  }
}

function deliver(frame) {
  const topic = topics.get(frame.topic);
  if (topic === undefined) return;
  if (frame.t === "err") {
    failTopic(topic, frame.message);
  } else if (!topic.take(frame)) {
    reportSource(topic.name, "loading");
    send({ t: "resync", topic: topic.name });
  } else if (frame.t === "snap") {
    reportSource(topic.name, "current");
  }
}

function failTopic(topic, message) {
  reportSource(topic.name, "failing");
  forgetSnapshot(topic.name);
  topic.onError(message);
  // A server with too many subscriptions has not kept this one.
  clearTimeout(topic.retryTimer);
  topic.retryTimer = setTimeout(() => {
    if (topics.get(topic.name) === topic && topic.seq === null) send(topic.request);
  }, RESUBSCRIBE_MS);
}

function closed(code) {
  open.value = false;
  socket = null;
  if (code === CLOSE_SIGNED_OUT || code === CLOSE_FORBIDDEN) {
    location.reload(); // the server then shows the login page or the missing permission
    return;
  }
  if (!everConnected && code !== CLOSE_TOO_MANY) {
    fallBackToPolling();
    return;
  }
  hasFailed.value = wasDisconnected.value = true;
  // Use full jitter, so that many tabs do not reconnect at the same time.
  const most = silence.peek() < SOON_MS ? RETRY_MS_SOON : RETRY_MS_MAX;
  const limit = Math.min(most, RETRY_MS * 2 ** attempt);
  attempt += 1;
  timer = setTimeout(connect, Math.random() * limit);
}

function fallBackToPolling() {
  polling.value = true;
  startPolling(topics, onFrame, () => {
    open.value = false;
    hasFailed.value = wasDisconnected.value = true;
  });
}

function reconnectNow() {
  attempt = 0;
  if (socket === null && !polling.peek()) connect();
}

setInterval(() => {
  clock.value = performance.now();
  // Drop a silent connection here, because TCP may take minutes to detect the failure. A new
  // socket gets the whole time for its handshake, however long the outage before it was.
  if (socket !== null && Math.min(silence.value, clock.value - connectingSince) > DEAD_MS) {
    const dead = socket;
    closed(0);
    dead.close();
  }
}, 250);
addEventListener("online", reconnectNow);
document.addEventListener("visibilitychange", () => {
  hidden.value = document.hidden;
  send({ t: document.hidden ? "pause" : "resume" });
  if (!document.hidden) reconnectNow();
});
if (shell.socket === null) fallBackToPolling();
else connect();
