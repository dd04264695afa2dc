// Renders a cluster as an SVG diagram of islands, members and links, and metrics as line charts.
// User-defined names are always inserted as text, never as markup.

/**
 * A link between the members `a` and `b`. `how` is a CSS class, and `title` a tooltip.
 * @typedef {{ a: number, b: number, how: string, label: string, title: string }} Link
 */
/** @typedef {[time: number, value: number | null][]} Curve */

// The SVG namespace, taken from the `svg` element that every page contains.
const SVG = document.querySelector("svg").namespaceURI;
/** The radii of the ellipse on which the islands are arranged. */
const RING_RADIUS_X = 330;
const RING_RADIUS_Y = 230;

/** Appends an SVG element with `attributes` and optional `text` to `parent`, and returns it. */
export function put(parent, name, attributes = {}, text = null) {
  const shape = document.createElementNS(SVG, name);
  for (const [key, value] of Object.entries(attributes)) shape.setAttribute(key, value);
  if (text !== null) shape.textContent = text;
  parent.append(shape);
  return shape;
}

/**
 * Returns `count` evenly spaced points on an ellipse. A single point is placed at the center. Two
 * points are placed side by side and slightly rotated, so that links do not cross either point.
 */
function ring(count, x, y, rx, ry) {
  if (count === 1) return [{ x, y }];
  return Array.from({ length: count }, (_, index) => {
    const angle = 2 * Math.PI * index / count - (count === 2 ? 0.9 * Math.PI : Math.PI / 2);
    return { x: x + rx * Math.cos(angle), y: y + ry * Math.sin(angle) };
  });
}

/**
 * Computes the layout for `members`, each with `node` and `island`. Returns the islands' `names`,
 * `centres` and `radius`, the radius of a member (`disc`), the members' positions by id (`places`),
 * and whether there is only one island (`alone`).
 */
export function layout(members) {
  const islands = Map.groupBy(members, (member) => member.island);
  const names = [...islands.keys()].sort();
  const maxMembers = Math.max(...[...islands.values()].map((list) => list.length));
  const alone = names.length === 1;
  const gap = names.length === 2 ? RING_RADIUS_X : 300 * Math.sin(Math.PI / names.length);
  const radius = alone ? 200 : Math.min(155, gap - 12);
  const disc = Math.max(11, Math.min(30, 0.3 * radius, 2.2 * radius / (maxMembers + 1)));
  const centres = ring(names.length, 0, 0, RING_RADIUS_X, RING_RADIUS_Y);
  const places = new Map();
  names.forEach((name, index) => {
    const list = islands.get(name);
    const inner = radius - disc - 30;
    const { x, y } = centres[index];
    // Shift the members up, because the island's name is written below them.
    ring(list.length, x, y - 12, alone ? 1.6 * inner : inner, inner).forEach((place, position) => {
      places.set(list[position].node, place);
    });
  });
  return { names, centres, radius, disc, places, alone };
}

/** Sets the `viewBox` of `svg` to the bounding box of the islands. */
export function fit(svg, { centres, radius, alone }) {
  const [rx, ry] = [(alone ? 1.6 : 1) * radius + 4, radius + 4];
  const [xs, ys] = [centres.map(({ x }) => x), centres.map(({ y }) => y)];
  const [left, top] = [Math.min(...xs) - rx, Math.min(...ys) - ry];
  svg.setAttribute("viewBox", [left, top, Math.max(...xs) + rx - left, Math.max(...ys) + ry - top].join(" "));
}

/** Draws the outline and the name of each island. */
export function drawGround(parent, { names, centres, radius, alone }) {
  names.forEach((name, index) => {
    const { x, y } = centres[index];
    const rx = alone ? 1.6 * radius : radius;
    put(parent, "ellipse", { class: "island", cx: x, cy: y, rx, ry: radius });
    put(parent, "text", { x, y: y + radius - 12, class: "small" }, name);
  });
}

/**
 * Replaces the content of `svg` with a diagram of the cluster. Each member has `node`, `island`,
 * `state` (a CSS class), `below` (a caption), `trouble` (highlights the caption) and `title` (a
 * tooltip). Each link has the member ids `a` and `b`, `how` (a CSS class), `label` and `title`.
 */
export function drawIslands(svg, members, links) {
  const drawing = document.createDocumentFragment();
  const geometry = layout(members);
  const { disc, places } = geometry;
  drawGround(drawing, geometry);
  for (const { a, b, how, label, title } of links) {
    const [from, to] = [places.get(a), places.get(b)];
    if (!from || !to) continue;
    const line = put(drawing, "line", { class: how, x1: from.x, y1: from.y, x2: to.x, y2: to.y });
    put(line, "title", {}, title);
    if (label) {
      // Place the label off-center, so that the labels of crossing links do not overlap.
      const [x, y] = [from.x + 0.4 * (to.x - from.x), from.y + 0.4 * (to.y - from.y)];
      put(drawing, "text", { x, y: y - 6, class: "small" }, label);
    }
  }
  for (const { node, state, below, trouble, title } of members) {
    const { x, y } = places.get(node);
    const member = put(drawing, "g", { class: `member ${state}`, "data-member": node });
    put(member, "title", {}, title);
    put(member, "circle", { cx: x, cy: y, r: disc });
    put(member, "text", { x, y: y + 6, class: "number" }, node);
    put(member, "text", { x, y: y + disc + 16, class: trouble ? "trouble" : "small" }, below);
  }
  fit(svg, geometry);
  svg.replaceChildren(drawing);
}

/**
 * Replaces the content of `figure` with a line chart of one or two `curves`, from the time `begins`
 * to the time `ends`. A point is `[time, value]`, and a `null` value leaves a gap. `now` is the current
 * value for the caption, and the y-axis reaches at least `most`.
 */
export function drawCurve(figure, { name, now, curves, most, begins, ends }) {
  const [width, height] = [300, 70];
  const top = Math.max(most, ...curves.flat().map(([, value]) => value ?? 0)) || 1;
  const path = (points) => {
    let pen = "M";
    return points.map(([time, value]) => {
      if (value === null) {
        pen = "M";
        return "";
      }
      const x = width * (time - begins) / Math.max(1, ends - begins);
      const step = `${pen}${x.toFixed(1)} ${(height - 2 - (height - 6) * value / top).toFixed(1)}`;
      pen = "L";
      return step;
    }).join("");
  };
  const svg = document.createElementNS(SVG, "svg");
  svg.setAttribute("viewBox", `0 0 ${width} ${height}`);
  svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("role", "img");
  svg.setAttribute("aria-label", `${name}: ${now}`);
  put(svg, "line", { class: "base", x1: 0, y1: height - 1, x2: width, y2: height - 1 });
  curves.forEach((points, index) => {
    put(svg, "path", { class: index ? "second" : "first", d: path(points) });
  });
  const caption = document.createElement("figcaption");
  const value = document.createElement("b");
  value.textContent = now;
  caption.append(name, value);
  const times = document.createElement("small");
  const clock = (time) => new Date(time).toLocaleTimeString();
  const [from, to] = [document.createElement("span"), document.createElement("span")];
  [from.textContent, to.textContent] = [clock(begins), clock(ends)];
  times.append(from, to);
  figure.replaceChildren(caption, svg, times);
}
