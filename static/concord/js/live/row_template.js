// Fill in the page's `<template id="row-template">`, which Django renders from the same source as
// the first paint; see `dashboard/lists/row_templates.py`. Values never pass an HTML parser.
import "@preact/signals";
import { Fragment, h } from "preact";
import { duration, figure, micros, number, rate, signed, span } from "../format.js";
import { Gid, tail, Time } from "../ui.js";
import { now } from "./clock.js";
import { dataStale } from "./freshness.js";

const PLACEHOLDER = /\[\[(.+?)\]\]/;
const DASH = "–";

// As in Python, an empty list or object is false.
const isTrue = (value) => Boolean(value) && (typeof value !== "object" || Object.keys(value).length > 0);
const optional = (format, absent = "") => (value) => (value == null ? absent : format(value));

// The template filters that `allow_in_rows()` names.
const FILTERS = {
  duration,
  either: (value, choices) => choices.split(",")[isTrue(value) ? 0 : 1],
  equals: (value, text) => value === text,
  gid: (gid) => h(Gid, { gid }),
  is_known: (value) => value != null,
  micros: optional(micros),
  moment: optional((ms) => h(Time, { ms, format: "auto" })),
  or_dash: (value) => (value == null || value === "" ? DASH : value),
  per_second: rate,
  rate: optional(figure, DASH),
  share: optional((part) => `${(part * 100).toFixed(1)} %`, DASH),
  signed,
  since: optional((ms) => duration(now.value - ms)),
  span: optional(span),
  tail,
  thousands: number,
  token_tail: (token) => `…${token.slice(-7)}`,
};

// Each `compile…` function runs once for a page, and returns a function of a row.

function compileExpression(expression) {
  const [path, ...calls] = expression.split("|");
  const keys = path.split(".").slice(1);
  const filters = calls.map((call) => call.split(":"));
  return (row) => {
    let value = row;
    for (const key of keys) value = value?.[key];
    for (const [name, argument] of filters) value = FILTERS[name](value, argument);
    return value;
  };
}

function compileText(text) {
  const parts = text.split(PLACEHOLDER).map((part, i) => (i % 2 === 0 ? () => part : compileExpression(part)));
  return (row) => {
    const values = parts.map((part) => part(row) ?? "");
    const hasElement = values.some((value) => typeof value === "object");
    return hasElement ? values : values.join("");
  };
}

function compileTag(template, widgets) {
  const { widget, when, unless } = template.dataset;
  if (widget !== undefined) {
    if (!Object.hasOwn(widgets, widget)) throw new Error(`The page's script has no widget "${widget}".`);
    return (row) => h(widgets[widget], { row });
  }
  const condition = compileExpression(when ?? unless);
  const expected = when !== undefined;
  const children = compileNodes(template.content.childNodes, widgets);
  return (row) => (isTrue(condition(row)) === expected ? h(Fragment, null, children(row)) : null);
}

function compileNode(node, widgets) {
  if (node.nodeType === Node.COMMENT_NODE) return () => null;
  if (node.nodeType === Node.TEXT_NODE) return compileText(node.data);
  if (node.localName === "template") return compileTag(node, widgets);
  const attributes = [...node.attributes].map(({ name, value }) => [name, compileText(value)]);
  const children = compileNodes(node.childNodes, widgets);
  return (row) => {
    const props = Object.fromEntries(attributes.map(([name, text]) => [name, text(row)]));
    return h(node.localName, props, children(row));
  };
}

function compileNodes(nodes, widgets) {
  const compiled = [...nodes].map((node) => compileNode(node, widgets));
  return (row) => compiled.map((fill) => fill(row));
}

// Return the component of a row. `derive(row)` returns the values that frames do not carry, such as
// those that change with time; the row is drawn again when a signal that it read changes.
// `widgets` has the component of each `{% widget %}`.
export function rowComponent({ derive, widgets }) {
  const cells = compileNodes(document.getElementById("row-template").content.children, widgets);
  return ({ id, row }) => {
    const values = { ...row, ...derive(row), is_stale: dataStale.value };
    return h("tr", { "data-id": id }, cells(values));
  };
}
