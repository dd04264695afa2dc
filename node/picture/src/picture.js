// Renders a cluster as an SVG diagram of islands, members and links.
// User-defined names are always inserted as text, never as markup.
//
// The members lie on one ring, on which each island is an arc. A link joins the inner sides of two
// members, so all links stay inside the ring. Captions and island names stay outside.

/** @typedef {number | string} Id A member id; a string if it exceeds 2^53. */
/** @typedef {{ x: number, y: number }} Point */
/** @typedef {{ x: number, y: number, width: number, height: number }} Box */
/**
 * A link between the members `a` and `b`. `how` is a CSS class, and `title` a tooltip.
 * @typedef {{ a: Id, b: Id, how: string, label: string, title: string }} Link
 */
/**
 * @typedef {object} DrawnMember
 * @property {Id} node
 * @property {string} island
 * @property {string} state A CSS class.
 * @property {string} caption
 * @property {boolean} trouble Whether the caption is highlighted.
 * @property {string} title A tooltip.
 */
/** @typedef {{ text: SVGGraphicsElement, angle: number }} Label A text outside the ring. */

// The SVG namespace, taken from the `svg` element that every page contains.
const SVG = document.querySelector("svg")?.namespaceURI ?? null;
/** The margin of an island around its members, in pixels, like all lengths here. */
const ISLAND_MARGIN = 9;
/** The minimum distance between a label and anything else. */
const LABEL_MARGIN = 3;
/** The space for labels beside the ring, and above and below it. */
const LABEL_SPACE = { x: 80, y: 44 };
const ISLAND_NAME_WIDTH_MAX = 130;
/** With more links, the lines are thinner, and no label is near enough to only one of them. */
const SPARSE_LINKS_MAX = 28;

/**
 * Appends an SVG element with `attributes` and `text` to `parent`, and returns it.
 * @template {keyof SVGElementTagNameMap} Name
 * @param {Element} parent
 * @param {Name} name
 * @param {Record<string, string | number>} attributes
 */
export function put(parent, name, attributes = {}, text = "") {
  const shape = /** @type {SVGElementTagNameMap[Name]} */ (document.createElementNS(SVG, name));
  for (const [key, value] of Object.entries(attributes)) shape.setAttribute(key, String(value));
  shape.textContent = text;
  parent.append(shape);
  return shape;
}

/** @type {(radius: number, angle: number) => Point} */
const polar = (radius, angle) => ({ x: radius * Math.cos(angle), y: radius * Math.sin(angle) });

/** @type {(box: Box, margin: number) => Box} */
const inflate = ({ x, y, width, height }, margin) => ({
  x: x - margin,
  y: y - margin,
  width: width + 2 * margin,
  height: height + 2 * margin,
});

/** @type {(a: Box, b: Box) => boolean} */
const overlap = (a, b) =>
  a.x < b.x + b.width && b.x < a.x + a.width && a.y < b.y + b.height && b.y < a.y + a.height;

/** @type {(center: Point, size: Box) => Box} */
const boxAround = ({ x, y }, { width, height }) => ({
  x: x - width / 2,
  y: y - height / 2,
  width,
  height,
});

/** @type {(box: Box) => Point[]} */
const corners = ({ x, y, width, height }) => [
  { x, y },
  { x: x + width, y },
  { x, y: y + height },
  { x: x + width, y: y + height },
];

/**
 * Returns the distance between the center of the ring and the nearest point of a box.
 * @param {Box} box
 */
const distanceFromCenter = ({ x, y, width, height }) =>
  Math.hypot(Math.max(x, -x - width, 0), Math.max(y, -y - height, 0));

/**
 * Returns whether the straight line through two points crosses a box.
 * @type {(ends: Point[], box: Box) => boolean}
 */
function crosses([from, to], box) {
  const sides = corners(box).map(({ x, y }) =>
    Math.sign((to.x - from.x) * (y - from.y) - (to.y - from.y) * (x - from.x)),
  );
  return new Set(sides).size > 1;
}

/** @type {(text: SVGGraphicsElement, box: Box) => void} */
function moveTo(text, box) {
  const { x, y } = text.getBBox();
  text.setAttribute("x", String(Number(text.getAttribute("x")) + box.x - x));
  text.setAttribute("y", String(Number(text.getAttribute("y")) + box.y - y));
}

/**
 * Shortens `text` until it is at most `width` wide. Both ends stay, because names often differ only
 * in a suffix.
 * @type {(text: SVGTextElement, width: number) => void}
 */
function truncate(text, width) {
  const characters = Array.from(text.textContent);
  let kept = characters.length;
  while (kept > 2 && text.getBBox().width > width) {
    kept = Math.max(2, Math.floor((kept * width) / text.getBBox().width) - 1);
    const half = Math.floor(kept / 2);
    const [start, end] = [characters.slice(0, kept - half), characters.slice(-half)];
    text.textContent = `${start.join("")}…${end.join("")}`;
  }
}

/** The geometry of a diagram, and the methods that draw its parts into an attached `svg`. */
export class Ring {
  /**
   * Replaces the content of `svg` with the islands of `members`.
   * @param {SVGSVGElement} svg
   * @param {{ node: Id, island: string }[]} members
   */
  constructor(svg, members) {
    this.svg = svg;
    const islands = Map.groupBy(members, (member) => member.island);
    // Neighbours on different islands are further apart than neighbours on one island.
    const gap = islands.size > 1 ? 0.7 : 0;
    const step = (2 * Math.PI) / (members.length + gap * islands.size);
    /** The radius of a member. */
    this.disc = members.length > 9 || svg.clientWidth < 420 ? 16 : 22;
    const preferred = Math.min(
      svg.clientWidth / 2 - LABEL_SPACE.x - this.disc - ISLAND_MARGIN,
      70 + 14 * members.length,
      170,
    );
    const required = (this.disc + 4) / Math.sin(step / 2);
    this.radius =
      members.length > 1 ? Math.max(preferred, required, Math.min(44 + 7 * members.length, 90)) : 0;
    this.outerRadius = this.radius + this.disc + ISLAND_MARGIN;
    /** @type {Map<Id, number>} */
    this.angles = new Map();
    svg.replaceChildren();
    const sorted = [...islands].sort(([a], [b]) => a.localeCompare(b, "en", { numeric: true }));
    // The first island is at the top. Two members are side by side.
    const top = members.length === 2 ? -Math.PI : -Math.PI / 2;
    let first = islands.size > 1 ? top - (step * (sorted[0][1].length - 1)) / 2 : top;
    /** @type {Label[]} */
    this.names = sorted.map(([name, list]) => {
      list.forEach(({ node }, position) => this.angles.set(node, first + position * step));
      const last = first + (list.length - 1) * step;
      const label = this.drawIsland(name, islands.size > 1 ? [first, last] : null);
      first = last + (1 + gap) * step;
      return label;
    });
  }

  /**
   * Draws an island along the `arc` between two angles, or around the whole ring.
   * @param {string} name
   * @param {number[] | null} arc
   * @returns {Label}
   */
  drawIsland(name, arc) {
    const group = put(this.svg, "g");
    put(group, "title", {}, name);
    if (arc) {
      const [from, to] = arc.map((angle) => polar(this.radius, angle));
      const isLarge = Number(arc[1] - arc[0] > Math.PI);
      const radii = `${this.radius} ${this.radius}`;
      const d = `M${from.x} ${from.y}h0A${radii} 0 ${isLarge} 1 ${to.x} ${to.y}`;
      put(group, "path", { class: "island", d, "stroke-width": 2 * (this.disc + ISLAND_MARGIN) });
    } else {
      put(group, "circle", { class: "island", r: this.outerRadius });
    }
    const text = put(group, "text", { class: "island-name" }, name);
    truncate(text, ISLAND_NAME_WIDTH_MAX);
    return { text, angle: arc ? (arc[0] + arc[1]) / 2 : Math.PI / 2 };
  }

  /**
   * Returns the point at which a member's links end.
   * @param {Id} node
   */
  port(node) {
    return polar(this.radius - this.disc, this.angles.get(node) ?? 0);
  }

  /** @type {(a: Id, b: Id, how: string) => SVGLineElement} */
  drawLink(a, b, how) {
    const [from, to] = [this.port(a), this.port(b)];
    return put(this.svg, "line", { class: how, x1: from.x, y1: from.y, x2: to.x, y2: to.y });
  }

  /**
   * Draws a member with an empty tooltip and an empty caption, which `placeLabels` must position.
   * @param {Id} node
   */
  drawMember(node) {
    const angle = this.angles.get(node) ?? 0;
    const { x, y } = polar(this.radius, angle);
    const group = put(this.svg, "g", { class: "member", "data-member": node });
    const title = put(group, "title");
    put(group, "circle", { cx: x, cy: y, r: this.disc });
    const id = String(node).length > 4 ? `…${String(node).slice(-2)}` : String(node);
    const size = this.disc * Math.min(0.85, 2.3 / id.length);
    put(group, "text", { x, y, class: "number", "font-size": size }, id);
    return { group, title, text: put(group, "text", { class: "small" }), angle };
  }

  /**
   * Moves the captions, and then the island names, to the nearest free place outside the ring. Fits
   * the `viewBox` to the result.
   * @param {Label[]} captions
   */
  placeLabels(captions) {
    const labels = [...captions, ...this.names].filter(({ text }) => text.textContent);
    /** @type {Box[]} */
    const taken = [];
    for (const { text, angle } of labels) {
      const box = this.freePlace(text.getBBox(), angle, taken);
      moveTo(text, box);
      taken.push(inflate(box, LABEL_MARGIN));
    }
    // The minimum size keeps the ring in place while captions come and go. The diagram is never
    // magnified.
    const points = taken.flatMap(corners);
    const x = Math.max(
      this.svg.clientWidth / 2,
      this.outerRadius,
      ...points.map((at) => Math.abs(at.x)),
    );
    const y = Math.max(this.outerRadius + LABEL_SPACE.y, ...points.map((at) => Math.abs(at.y)));
    this.svg.setAttribute("viewBox", `${-x} ${-y} ${2 * x} ${2 * y}`);
  }

  /**
   * Returns a box of the given size that touches the ring at `angle`. If that place is taken, the
   * box moves away from the horizontal axis, so that labels stack like lines of text.
   * @type {(size: Box, angle: number, taken: Box[]) => Box}
   */
  freePlace(size, angle, taken) {
    const anchor = polar(this.outerRadius + LABEL_MARGIN, angle);
    /** @param {number} share */
    const align = (share) => Math.max(-1, Math.min(1, 2 * share)) / 2;
    const x = anchor.x + size.width * align(Math.cos(angle));
    const box = boxAround({ x, y: anchor.y + (size.height * Math.sin(angle)) / 2 }, size);
    while (
      distanceFromCenter(box) < this.outerRadius ||
      taken.some((other) => overlap(box, other))
    ) {
      box.y += anchor.y < -1 ? -1 : 1;
    }
    return box;
  }

  /**
   * Writes each link's label beside the link. Omits a label if other links leave no space for it.
   * @param {Link[]} links
   */
  labelLinks(links) {
    const lines = links.map(({ a, b }) => [this.port(a), this.port(b)]);
    /** @type {Box[]} */
    const taken = [];
    /** @type {(box: Box, own: Point[]) => boolean} */
    const isFree = (box, own) =>
      !taken.some((other) => overlap(box, other)) &&
      corners(box).every(({ x, y }) => Math.hypot(x, y) < this.radius - this.disc - LABEL_MARGIN) &&
      !lines.some((line) => line !== own && crosses(line, inflate(box, 2 * LABEL_MARGIN)));
    links.forEach(({ label }, index) => {
      if (!label) return;
      const text = put(this.svg, "text", { class: "latency" }, label);
      const box = placesBeside(lines[index], text.getBBox()).find((box) =>
        isFree(box, lines[index]),
      );
      if (box) {
        moveTo(text, box);
        taken.push(inflate(box, LABEL_MARGIN));
      } else {
        text.remove();
      }
    });
  }
}

/**
 * Returns boxes of the given size on both sides of a line, beginning at its middle.
 * @type {(ends: Point[], size: Box) => Box[]}
 */
function placesBeside([from, to], size) {
  const [dx, dy] = [to.x - from.x, to.y - from.y];
  const normal = polar(1, Math.atan2(dx, -dy));
  const distance = (Math.abs(normal.x) * size.width + Math.abs(normal.y) * size.height) / 2 + 2;
  const shares = [0.5, 0.42, 0.58, 0.34, 0.66, 0.26, 0.74];
  return shares.flatMap((share) =>
    [distance, -distance].map((offset) =>
      boxAround(
        { x: from.x + share * dx + offset * normal.x, y: from.y + share * dy + offset * normal.y },
        size,
      ),
    ),
  );
}

/**
 * Replaces the content of `svg` with a diagram of the cluster.
 * @param {SVGSVGElement} svg
 * @param {DrawnMember[]} members
 * @param {Link[]} links
 */
export function drawIslands(svg, members, links) {
  const ring = new Ring(svg, members);
  for (const { a, b, how, title } of links) put(ring.drawLink(a, b, how), "title", {}, title);
  svg.classList.toggle("dense", links.length > SPARSE_LINKS_MAX);
  if (links.length <= SPARSE_LINKS_MAX) ring.labelLinks(links);
  ring.placeLabels(
    members.map(({ node, state, caption, trouble, title }) => {
      const drawn = ring.drawMember(node);
      drawn.group.setAttribute("class", `member ${state}`);
      drawn.title.textContent = title;
      drawn.text.textContent = caption;
      drawn.text.classList.toggle("trouble", trouble);
      return drawn;
    }),
  );
}
