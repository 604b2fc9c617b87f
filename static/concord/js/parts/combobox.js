// A text field with a list of options, after the ARIA combobox pattern. The focus stays in the field.
import { html, render } from "../ui.js";

// `list` is the element for the options and has an id. `Option` renders one, and `choose` receives
// the chosen one. Returns `show(options, activeIndex)`; an empty array closes the list.
export function combobox(input, list, { Option, choose }) {
  let options = [], active = -1;

  function show(next, index = -1) {
    options = next;
    active = Math.min(index, options.length - 1);
    list.hidden = options.length === 0;
    input.setAttribute("aria-expanded", String(options.length > 0));
    if (active < 0) input.removeAttribute("aria-activedescendant");
    else input.setAttribute("aria-activedescendant", `${list.id}-${active}`);
    render(options.map((option, i) => html`<li role="option" id=${`${list.id}-${i}`} aria-selected=${String(i === active)}
      onClick=${() => choose(option)}><${Option} ...${option} /></li>`), list);
    list.children[active]?.scrollIntoView({ block: "nearest" });
  }

  input.setAttribute("role", "combobox");
  input.setAttribute("aria-autocomplete", "list");
  input.setAttribute("aria-controls", list.id);
  list.setAttribute("role", "listbox");
  list.addEventListener("mousedown", (event) => event.preventDefault());
  input.addEventListener("keydown", (event) => {
    // While an input method composes text, the arrow keys and Enter belong to it.
    if (event.isComposing || options.length === 0) return;
    if (event.key === "ArrowDown") show(options, (active + 1) % options.length);
    else if (event.key === "ArrowUp") show(options, (active <= 0 ? options.length : active) - 1);
    else if (event.key === "Enter" && active >= 0) choose(options[active]);
    else return;
    event.preventDefault();
  });
  show([]);
  return show;
}

const DELAY_MS = 120;

// Return a function that requests JSON after a pause in typing and passes it to `done`, or null if
// the request failed. Each call cancels the previous one, and a call without a URL only cancels.
export function latestRequest() {
  let timer = 0, controller = null;
  return (url, done) => {
    clearTimeout(timer);
    controller?.abort();
    if (url === undefined) return;
    const { signal } = (controller = new AbortController());
    timer = setTimeout(async () => {
      const body = await fetch(url, { signal, redirect: "error" }).then((response) => response.json()).catch(() => null);
      if (!signal.aborted) done(body);
    }, DELAY_MS);
  };
}
