// The periods that a chart shades. Translucent bands would add up, so overlapping ones are merged.

// Return the disjoint `{ left, right, isDown }` that cover `spans`, which have the same form. Where
// spans overlap, the worse status wins.
export function incidentBands(spans) {
  const edges = [...new Set(spans.flatMap(({ left, right }) => [left, right]))].sort((a, b) => a - b);
  return edges.slice(1).flatMap((right, i) => {
    const left = edges[i];
    const covering = spans.filter((span) => span.left <= left && span.right >= right);
    return covering.length === 0 ? [] : [{ left, right, isDown: covering.some((span) => span.isDown) }];
  });
}
