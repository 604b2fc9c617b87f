// Place the bars, arrows and labels of one run on the shared axis. A label without room is left
// out: its text is still in the tooltip, beside the lane and in the list of events.
import { FreeArea, lineX, textWidth } from "./labels.js";

export const HEAD = 28, LANE = 52, BAR = 20;
const LABEL = 16, ICON = 16, CROSS = 5, SEARCH_STEP = 4;

export const middle = (lane) => HEAD + lane * LANE + LANE / 2;

export function layOut(side, axis) {
  const height = HEAD + side.lanes.length * LANE;
  const arrows = side.arrows.map((arrow) => arrowLine(arrow, axis));
  const faults = side.faults.map((fault) => ({ ...fault, x: axis.x(fault.at), right: axis.x(fault.end) }));
  const violated = side.violated === null ? null : axis.x(side.violated);
  const rules = [...faults.map(({ x }) => x), ...(violated === null ? [] : [violated])];
  const area = new FreeArea(axis.width, [...arrows, ...rules.map((x) => ({ x1: x, y1: HEAD, x2: x, y2: height }))]);
  for (const { x2, y2 } of arrows.filter(({ lost }) => lost)) {
    area.taken.push({ left: x2 - CROSS, right: x2 + CROSS, top: y2 - CROSS, bottom: y2 + CROSS });
  }
  const bars = side.bars.filter(({ start }) => start <= axis.last).map((bar) => barBox(bar, axis, area));
  // Label one arrow of each name first, because its neighbours can be guessed from it.
  const isFirst = (arrow) => arrows.find(({ label }) => label === arrow.label) === arrow;
  for (const arrow of [...arrows.filter(isFirst), ...arrows.filter((each) => !isFirst(each))]) {
    arrow.place = area.take(arrowLabelBoxes(arrow));
  }
  return { height, bars, arrows, faults, violated };
}

// An arrow runs between the edges of two bars. A lost one stops short of its target.
function arrowLine(arrow, axis) {
  const down = Math.sign(arrow.target - arrow.source);
  const y2 = middle(arrow.target) - down * (BAR / 2 + (arrow.lost ? 9 : 1));
  return { ...arrow, x1: axis.x(arrow.start), y1: middle(arrow.source) + down * BAR / 2, x2: axis.x(arrow.end), y2 };
}

// Return the places beside an arrow, in the two rows between each pair of lanes that it passes.
function arrowLabelBoxes(arrow) {
  const size = textWidth(arrow.label);
  const rows = [];
  for (let lane = Math.min(arrow.source, arrow.target); lane < Math.max(arrow.source, arrow.target); lane += 1) {
    rows.push(middle(lane) + BAR / 2, middle(lane) + BAR / 2 + LABEL);
  }
  rows.sort((a, b) => Math.abs(a + LABEL / 2 - arrow.y2) - Math.abs(b + LABEL / 2 - arrow.y2));
  return [true, false].flatMap((onRight) => rows.map((top) => {
    const xs = [lineX(arrow, top), lineX(arrow, top + LABEL)], gap = arrow.lost ? CROSS + 3 : 5;
    const left = onRight ? Math.max(...xs) + gap : Math.min(...xs) - gap - size;
    return { left, right: left + size, top, bottom: top + LABEL };
  }));
}

// A bar gets the longest of its labels that fits, or else only its icon.
function barBox(bar, axis, area) {
  const x = axis.x(bar.start), width = Math.max(2, axis.x(bar.end) - x), top = middle(bar.lane) - LABEL / 2;
  for (const text of [...bar.labels, ""]) {
    const size = text ? ICON + textWidth(text, "bl") : ICON - 4;
    const boxes = [];
    for (let left = x + 4; left + size <= x + width - 2; left += SEARCH_STEP) boxes.push({ left, right: left + size, top, bottom: top + LABEL });
    const place = area.take(boxes);
    if (place) return { ...bar, x, width, text, iconX: place.left, textX: place.left + ICON };
  }
  return { ...bar, x, width, text: "", iconX: null };
}
