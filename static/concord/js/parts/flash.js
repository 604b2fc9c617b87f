// Flash a badge when its state changes, if the new state `isNotable`. Otherwise a busy list would
// flash constantly.
import { useRef } from "preact/hooks";
import { html } from "../ui.js";

export function Flash({ state, isNotable, children }) {
  const shown = useRef({ state, flashes: false });
  if (shown.current.state !== state) shown.current = { state, flashes: isNotable };
  return shown.current.flashes ? html`<span key=${state} class="flash">${children}</span>` : children;
}
