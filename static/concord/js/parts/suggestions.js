// Suggest keys and values for the word at the caret of a list's filter box.
import { t } from "../i18n.js";
import { html } from "../ui.js";
import { combobox, latestRequest } from "./combobox.js";

const SHOWN = 12;
const quoted = (value) => (/\s/.test(value) ? `"${value}"` : value);
const Option = ({ label, hint }) => html`<span class="mono">${label}</span>${hint && html`<small>${hint}</small>`}`;

// `keys` describes the list's filter keys: `{ key, names, values, queried }`. `names` adds the aliases.
export function suggestFilters(input, keys) {
  const list = Object.assign(document.createElement("ul"), { id: "suggestions", className: "options" });
  list.setAttribute("aria-label", t("Filter suggestions"));
  input.form.append(list);
  const request = latestRequest();
  const show = combobox(input, list, { Option, choose });

  function choose({ start, text, complete }) {
    const end = input.selectionStart + input.value.slice(input.selectionStart).search(/\s|$/);
    input.setRangeText(complete ? `${text} ` : text, start, end, "end");
    if (complete) close();
    else update();
  }

  function close() {
    request();
    show([]);
  }

  const valueOptions = (values, typed, start) => values
    .filter((value) => value !== typed && value.toLowerCase().includes(typed.toLowerCase()) && !/[",]/.test(value))
    .slice(0, SHOWN).map((value) => ({ label: value, text: quoted(value), start, complete: true }));

  // Suggest the keys that start with the word, and whole terms whose value does.
  function keyOptions(word, start) {
    const named = keys.flatMap(({ names, values }) => names.filter((name) => name.startsWith(word)).slice(0, 1)
      .map((name) => ({ label: `${name}:`, hint: values.slice(0, 4).join(", "), text: `${name}:`, start })));
    const terms = word === "" ? [] : keys.flatMap(({ key, values }) => values.filter((value) => value.startsWith(word))
      .map((value) => ({ label: `${key}:${value}`, text: `${key}:${value}`, start, complete: true })));
    return [...named, ...terms].slice(0, SHOWN);
  }

  function update() {
    request();
    const before = input.value.slice(0, input.selectionStart);
    if (before.split('"').length % 2 === 0) return show([]); // inside quotation marks
    const word = before.match(/\S*$/)[0].replace(/^-/, "");
    const [, name, typed] = word.match(/^(\w+)[:：](?:.*,)?(.*)$/) ?? [];
    if (name === undefined) return show(keyOptions(word.toLowerCase(), before.length - word.length));
    const known = keys.find(({ names }) => names.includes(name.toLowerCase()));
    const start = before.length - typed.length;
    show(valueOptions(known?.values ?? [], typed, start));
    if (!known?.queried) return undefined;
    const query = new URLSearchParams({ suggest: known.key, text: typed });
    return request(`${input.form.action}?${query}`, (body) => show(valueOptions(body?.values ?? [], typed, start)));
  }

  input.addEventListener("input", update);
  input.addEventListener("click", update);
  input.addEventListener("blur", close);
  input.addEventListener("keydown", (event) => {
    if (event.isComposing || event.defaultPrevented) return;
    if (event.key === "ArrowDown") update();
    else if (event.key === "Escape" && list.hidden) input.blur();
    else if (["Escape", "ArrowLeft", "ArrowRight", "Home", "End"].includes(event.key)) close();
  });
}
