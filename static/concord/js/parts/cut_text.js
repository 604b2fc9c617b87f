// Keep long names from pushing a table's columns out of sight, and show a cut text on hover.
const FITS = ["", "tight", "tighter", "scroll"]; // values of `data-fit`, see tables.css

// CSS cannot shrink a cell only when its table is too wide, so try each limit in turn.
function fit(frame) {
  for (const each of FITS) {
    frame.dataset.fit = each;
    if (frame.querySelector("table").offsetWidth <= frame.clientWidth + 1) return;
  }
}

for (const table of document.querySelectorAll(".tw > table.ph2")) {
  const frame = table.parentElement;
  let measured = "";
  const observer = new ResizeObserver(() => requestAnimationFrame(() => {
    const widths = () => `${frame.clientWidth} ${table.offsetWidth}`;
    if (!table.isConnected || widths() === measured) return;
    fit(frame);
    measured = widths();
  }));
  observer.observe(frame);
  observer.observe(table);
}

const titled = new WeakSet();

document.addEventListener("pointerover", ({ target }) => {
  const spot = target.closest?.("td, .chip > span");
  if (!spot || (spot.title !== "" && !titled.has(spot))) return;
  if (spot.scrollWidth > spot.clientWidth) {
    spot.title = spot.textContent.trim();
    titled.add(spot);
  } else {
    spot.removeAttribute("title");
  }
});
