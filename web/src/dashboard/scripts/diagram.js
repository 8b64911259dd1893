// Draws the nodes in a ring, with a line from the leader to each of the others.
const diagram = (() => {
  const BOX = { width: 96, height: 48 };
  const RING = { x: 150, y: 150, rx: 105, ry: 118 };
  const NAME_CHARS_MAX = 11;
  const LAGGING_ENTRIES_MIN = 1000;

  function place(i, n) {
    if (n === 1) return { x: RING.x, y: RING.y };
    const angle = (i / n) * 2 * Math.PI - Math.PI / 2;
    return { x: Math.round(RING.x + RING.rx * Math.cos(angle)), y: Math.round(RING.y + RING.ry * Math.sin(angle)) };
  }

  function caption(node) {
    if (!node.status || node.isLeader) return node.role;
    if (!node.isUp) return 'cut off';
    return node.lag === null ? node.role : `lag ${format.count(node.lag)}`;
  }

  function createBox({ name }) {
    const { width, height } = BOX;
    // Names tend to differ at their end.
    const label = name.length > NAME_CHARS_MAX ? `…${name.slice(1 - NAME_CHARS_MAX)}` : name;
    return draw('g', { class: 'node' }, draw('rect', { x: -width / 2, y: -height / 2, width, height, rx: 10 }),
      draw('text', { class: 'name', y: -3 }, label), draw('text', { y: 14 }));
  }

  function updateBox(box, node) {
    setAttribute(box, 'transform', `translate(${node.x} ${node.y})`);
    setAttribute(box, 'data-role', node.role);
    setAttribute(box, 'data-health', node.health);
    setText(box.lastChild, caption(node));
  }

  function show({ nodes }) {
    const [links, boxes] = $('picture').children;
    const placed = nodes.map((node, i) => ({ ...node, ...place(i, nodes.length) }));
    const leader = placed.find((node) => node.isLeader);
    sync(links, placed.filter((node) => leader && node !== leader), (node) => node.name, () => draw('line'), (line, node) => {
      const state = !node.isUp ? 'cut' : node.lag > LAGGING_ENTRIES_MIN ? 'lagging' : 'whole';
      fill(line, { 'data-state': state, x1: leader.x, y1: leader.y, x2: node.x, y2: node.y }, []);
    });
    sync(boxes, placed, (node) => node.name, createBox, updateBox);
    setText($('picture-words'), placed.map((node) => `${node.name}: ${caption(node)}`).join('. '));
  }

  return { show };
})();
