// Format numbers, durations and times for display. Mirrors `dashboard/format/humanize.py`.
import { t } from "./i18n.js";

const two = (value) => String(value).padStart(2, "0");

const GROUPED = new Intl.NumberFormat("en-US");

export const number = (value) => GROUPED.format(Math.round(value));

export const capped = (value, most) => (value > most ? `${number(most)}+` : number(value));

// Format as `+1,204`, `−3` or `±0`, with a minus sign that is as wide as the plus.
export const signed = (value) => (value === 0 ? "±0" : `${value > 0 ? "+" : "−"}${number(Math.abs(value))}`);

// Format a rate in the same way as the `per_second` template filter.
export const rate = (value) => (value === 0 ? "0" : value < 10 ? value.toFixed(1) : number(value));

// Format a number, with one decimal place if it is below ten.
export const figure = (value) => (value < 10 && value > 0 ? value.toFixed(1) : number(value));

export function duration(ms) {
  const seconds = Math.max(0, ms) / 1000;
  if (seconds < 60) return t("{seconds} s", { seconds: (Math.round(seconds * 10) / 10).toFixed(1) });
  const whole = Math.floor(seconds);
  if (whole < 3600) return t("{minutes} min {seconds} s", { minutes: Math.floor(whole / 60), seconds: whole % 60 });
  if (whole < 86400) return t("{hours} h {minutes} min", { hours: Math.floor(whole / 3600), minutes: Math.floor((whole % 3600) / 60) });
  return t("{days} d {hours} h", { days: Math.floor(whole / 86400), hours: Math.floor((whole % 86400) / 3600) });
}

// Format milliseconds as `40 ms` or `1.2 s`.
export const span = (ms) => (ms < 1000 ? t("{milliseconds} ms", { milliseconds: Math.round(ms) }) : duration(ms));

// Format microseconds as `0.4 ms`, `126 ms` or `2.1 s`.
export const micros = (us) => (us === 0 ? "0" : us < 10_000 ? t("{milliseconds} ms", { milliseconds: (us / 1000).toFixed(1) }) : span(us / 1000));

// Format the time of day in the viewer's time zone.
export function clock(ms, exact = true) {
  if (ms == null) return "";
  const at = new Date(ms);
  const day = `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}`;
  return exact ? `${day}.${String(at.getMilliseconds()).padStart(3, "0")}` : day;
}

// Format as `2026-11-23 12:03:21` in the viewer's time zone.
export function dateTime(ms) {
  const at = new Date(ms);
  return `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())} ${clock(ms, false)}`;
}

// The formats of `<time>` elements. `auto` has the date unless it is today's.
export const TIME_FORMATS = {
  ms: (ms) => clock(ms),
  s: (ms) => clock(ms, false),
  date: dateTime,
  auto: (ms) => (new Date(ms).toDateString() === new Date().toDateString() ? clock(ms, false) : dateTime(ms)),
};

// Format an axis label as `03.100`, or as only the fraction if the second has not changed.
export const tick = (ms, whole) => clock(ms).slice(whole ? 6 : 8);
