// Divides a rectangle into tiles whose areas are proportional to weights, and which are as square as it can make them
// (Bruls, Huizing and van Wijk, "Squarified Treemaps", 2000).
const treemap = (() => {
  const sum = (numbers) => numbers.reduce((a, b) => a + b, 0);

  // The worst ratio of two sides in a row of tiles along a side of this length.
  function worstRatio(areas, length) {
    const depthSquared = (sum(areas) / length) ** 2;
    return Math.max(...areas.map((area) => Math.max(depthSquared / area, area / depthSquared)));
  }

  // `weights` are positive, and best in descending order. Returns the tiles in the same order.
  function layout(weights, width, height) {
    const scale = (width * height) / sum(weights);
    const areas = weights.map((weight) => weight * scale);
    const tiles = [];
    let [x, y] = [0, 0];
    while (areas.length > 0) {
      const isColumn = width - x >= height - y;
      const length = isColumn ? height - y : width - x;
      const row = [areas.shift()];
      while (areas.length > 0 && worstRatio([...row, areas[0]], length) <= worstRatio(row, length)) row.push(areas.shift());
      const depth = sum(row) / length;
      let along = 0;
      for (const side of row.map((area) => area / depth)) {
        tiles.push(isColumn ? { x, y: y + along, width: depth, height: side } : { x: x + along, y, width: side, height: depth });
        along += side;
      }
      if (isColumn) x += depth;
      else y += depth;
    }
    return tiles;
  }

  return { layout };
})();
