// Measure labels in the fonts that the browser uses, and find free places for them.
const SVG = "http://www.w3.org/2000/svg";
const PADDING = 2;

const widths = new Map();
let probe = null;

// Return the width of a text in an SVG `<text>` of this class.
export function textWidth(text, className = "") {
  const key = `${className} ${text}`;
  if (!widths.has(key)) {
    if (probe === null) {
      const svg = document.body.appendChild(document.createElementNS(SVG, "svg"));
      svg.setAttribute("class", "sw lab-probe");
      svg.setAttribute("aria-hidden", "true");
      probe = svg.appendChild(document.createElementNS(SVG, "text"));
    }
    probe.setAttribute("class", className);
    probe.textContent = text;
    widths.set(key, Math.ceil(probe.getComputedTextLength()) + 1);
  }
  return widths.get(key);
}

// Call `redraw` whenever a font has loaded, which changes the widths.
export function onFontsLoaded(redraw) {
  document.fonts.addEventListener("loadingdone", () => {
    widths.clear();
    redraw();
  });
}

const overlap = (a, b) => a.left < b.right + PADDING && b.left < a.right + PADDING && a.top < b.bottom && b.top < a.bottom;

// Return the x at which a line that is not horizontal reaches `y`, or its nearest end.
export function lineX({ x1, y1, x2, y2 }, y) {
  return x1 + (x2 - x1) * Math.max(0, Math.min(1, (y - y1) / (y2 - y1)));
}

function crosses(line, box) {
  if (Math.max(line.y1, line.y2) <= box.top || Math.min(line.y1, line.y2) >= box.bottom) return false;
  const xs = [lineX(line, box.top), lineX(line, box.bottom)];
  return Math.min(...xs) < box.right + PADDING && Math.max(...xs) > box.left - PADDING;
}

// The free area of a drawing. A label never overlaps another label or a line, or leaves the drawing.
export class FreeArea {
  constructor(width, lines) {
    this.width = width;
    this.lines = lines;
    this.taken = [];
  }

  // Take the first of the boxes that is free, and return it.
  take(boxes) {
    const found = boxes.find((box) => box.left >= PADDING && box.right <= this.width - PADDING
      && !this.taken.some((other) => overlap(box, other)) && !this.lines.some((line) => crosses(line, box)));
    if (found) this.taken.push(found);
    return found;
  }
}
