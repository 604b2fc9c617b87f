// Translate the scripts' strings. `make translations` finds the calls, so their messages must be
// string literals. Placeholders are written as `{name}`.
import { shell } from "./boot.js";

const { catalog, plurals } = shell.i18n;
const CONTEXT_SEPARATOR = "\x04";

// Return a string, or a list of children for a template if a value is an element.
function fill(message, values) {
  const parts = message.split(/\{(\w+)\}/).map((part, i) => (i % 2 === 0 ? part : values[part] ?? ""));
  return parts.some((part) => typeof part === "object") ? parts : parts.join("");
}

const lookUp = (key) => (Object.hasOwn(catalog, key) ? catalog[key] : undefined);

export function t(message, values = {}) {
  return fill([lookUp(message)].flat()[0] || message, values);
}

// Translate a message that has several meanings, such as "Free". `context` says which one.
export function tp(context, message, values = {}) {
  return fill(lookUp(context + CONTEXT_SEPARATOR + message) || message, values);
}

// Choose the singular or plural for `count`, which is also the placeholder `{count}`.
export function tn(singular, plural, count, values = {}) {
  const whole = Math.abs(Math.round(count));
  const translated = [lookUp(singular)].flat()[plurals[whole < 100 ? whole : 100 + (whole % 100)]];
  return fill(translated || (whole === 1 ? singular : plural), { count: count.toLocaleString("en-US"), ...values });
}
