// Behaviour shared by all pages: the connection indicator, the notice about stale data, navigation
// counts, dialogs and shortcuts.
import { effect } from "@preact/signals-core";
import { data, shell } from "./boot.js";
import { dataAgeMs, dataStale } from "./live/freshness.js";
import { health } from "./live/health.js";
import { age, isReadFailing, lag, observer, polling, rail, feedStatus } from "./live/socket.js";
import { sourceStates } from "./live/sources.js";
import { capped, duration, number, span, TIME_FORMATS } from "./format.js";
import { t } from "./i18n.js";
import "./parts/object_health.js";
import "./parts/palette.js";
import { html, render, Icon } from "./ui.js";

const TYPING = "input:not([type=checkbox]), textarea, select, [contenteditable]";
const isOverview = location.pathname === shell.overview;

// The server renders times in UTC.
export function localizeTimes() {
  for (const time of document.querySelectorAll("time[data-format]")) {
    time.textContent = TIME_FORMATS[time.dataset.format](Date.parse(time.dateTime));
  }
}

localizeTimes();
const zone = new Intl.DateTimeFormat("en-US", { timeZoneName: "shortOffset" });
for (const spot of document.querySelectorAll("[data-zone]")) {
  spot.textContent = zone.formatToParts().find(({ type }) => type === "timeZoneName").value.replace("GMT", "UTC").replace(/\+0$/, "");
  spot.title = t("Times are in your time zone, {zone}", { zone: zone.resolvedOptions().timeZone });
}

// Replace the content of the elements that match `selector` with `view(element)`, and keep it
// current.
function show(selector, view) {
  for (const spot of document.querySelectorAll(selector)) {
    spot.replaceChildren();
    effect(() => { render(view(spot), spot); });
  }
}

const isSnapshot = () => Boolean(data?.snapshot) || sourceStates.value.length === 0;

function describeDelay() {
  if (dataAgeMs.value === null) return t("No data");
  if (isOverview) return t("Delayed"); // its problem or notice gives the age
  return t("Delayed {duration}", { duration: duration(dataAgeMs.value) });
}

// Return the indicator's state and label.
function describeFeed() {
  if (shell.simulated) return ["simulated", t("Simulated")];
  if (feedStatus.value === "stale") return ["stale", t("Stale {seconds} s", { seconds: number(Math.floor(age.value / 1000)) })];
  if (feedStatus.value === "paused") return ["paused", t("Paused")];
  if (dataStale.value) return ["delayed", describeDelay()];
  if (feedStatus.value === "connecting") return ["connecting", t("Connecting")];
  if (isSnapshot()) return ["live", t("Snapshot")];
  return ["live", polling.value ? t("Polling") : t("Live")];
}

show("#live", (pill) => {
  const [state, label] = describeFeed();
  const detail = (content) => html`<span class="sep"></span><span class="opt2">${content}</span>`;
  pill.dataset.s = state;
  pill.toggleAttribute("data-snapshot", state === "live" && isSnapshot());
  pill.dataset.transport = polling.value ? "polling" : "socket";
  pill.title = polling.value ? t("No WebSocket is available, so this page asks for updates every {seconds} s.", { seconds: shell.poll_ms / 1000 }) : "";
  document.documentElement.dataset.feed = feedStatus.value;
  return html`<span class="dot"></span><b>${label}</b>
    ${state === "live" && lag.value != null && detail(span(lag.value))}`;
});

// Return the notice's headline and explanation. Mirrors `_stale_notice.html`.
function describeStaleness() {
  if (!observer.value.is_stale) {
    const cause = isReadFailing.value ? t("The server cannot read its data in time, and keeps trying.") : t("It reconnects automatically.");
    return [t("This page has received no updates for {duration}.", { duration: duration(age.value) }), cause];
  }
  if (dataAgeMs.value === null) return [t("The age of the data is unknown."), t("No observer has run yet, or its records cannot be read.")];
  const cause = observer.value.is_lagging ? t("The observer is catching up, so current rates are unknown.") : t("The observer is making no progress, so current rates are unknown.");
  return [t("The data is {duration} old.", { duration: duration(dataAgeMs.value) }), cause];
}

show("#stale-notice", (notice) => {
  notice.hidden = !dataStale.value;
  if (notice.hidden) return null;
  const [headline, explanation] = describeStaleness();
  const hasLink = observer.value.is_stale && !isOverview;
  return html`<${Icon} name="clock" /><p><b>${headline}</b> ${explanation} ${hasLink && html`<a class="link" href=${shell.overview}>${t("See how to fix it")}</a>`}</p>`;
});

show("[data-rail-health]", (spot) => {
  const [label, icon, hue] = shell.labels.health[health.value.status];
  spot.dataset.railHealth = health.value.status;
  return html`<span class="st" data-s=${hue}><${Icon} name=${icon} /><span class="lbl">${label}</span></span>`;
});

// The server has rendered the first counts. A poll has none if their query timed out.
effect(() => {
  const counts = rail.value;
  if (counts === null || Object.keys(counts).length === 0) return;
  for (const spot of document.querySelectorAll("[data-rail]")) {
    const count = counts[spot.dataset.rail] || 0;
    if (spot.dataset.count === String(count)) continue;
    if (spot.dataset.count === undefined) spot.replaceChildren();
    spot.dataset.count = String(count);
    render(count === 0 ? null : html`${spot.dataset.icon && html`<${Icon} name=${spot.dataset.icon} />`}${capped(count, shell.count_max)}<span class="vh"> ${t("need attention")}</span>`, spot);
  }
  for (const spot of document.querySelectorAll("[data-total]")) {
    const total = counts[spot.dataset.total];
    spot.textContent = total ? capped(total, shell.count_max) : "";
  }
});

// Dialogs: opened by [data-open], closed by [data-close], Escape, or a click outside.
document.addEventListener("click", (event) => {
  const opener = event.target.closest("[data-open]");
  if (opener !== null && !opener.disabled) {
    document.querySelector("dialog[open]")?.close();
    document.getElementById(opener.dataset.open)?.showModal();
  } else if (event.target.closest("[data-close]") !== null || event.target.matches("dialog")) {
    event.target.closest("dialog")?.close();
  }
});

// If a sign-in or an outage interrupts an action, the server leads back to this page.
document.addEventListener("submit", ({ target: form, defaultPrevented }) => {
  if (defaultPrevented || form.getAttribute("method") !== "post") return;
  const url = new URL(form.getAttribute("action") ?? "", location.href);
  url.searchParams.set("_concord_page", location.pathname + location.search);
  form.setAttribute("action", url);
});

// The letter after `g` → the key of a navigation entry.
const GO = {
  o: "overview", i: "incidents", h: "history", k: "workers", l: "locks", c: "counters", q: "queues", a: "caches",
  t: "transactions", v: "verdicts", w: "waits",
};
let going = 0;

// This listener captures, so that the `k` of `g k` does not also move a list's selection.
addEventListener("keydown", (event) => {
  if (event.metaKey || event.ctrlKey || event.altKey || event.target.matches(TYPING)) return;
  if (document.querySelector("dialog[open]") !== null) return;
  if (going > event.timeStamp && Object.hasOwn(GO, event.key)) {
    event.stopImmediatePropagation();
    location.assign(shell[GO[event.key]]);
  } else if (event.key === "g") {
    going = event.timeStamp + 1000;
    return;
  } else if (event.key === "/") {
    (document.getElementById("filter") ?? document.getElementById("find")).focus();
    event.preventDefault();
  } else if (event.key === "?") {
    document.getElementById("help").showModal();
  } else if (event.key === "p") {
    document.getElementById("hold")?.click();
  }
  going = 0;
}, { capture: true });
