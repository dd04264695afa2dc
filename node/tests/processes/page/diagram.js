// Runs in the browser: draws many clusters, and checks the geometry of each diagram.

/** @typedef {typeof import("../../../picture/src/picture.js").drawIslands} Draw */

const CAPTIONS = ["leader, term 1234", "", "unreachable", "disk stalled", "", "123456 behind"];
const NAMES = ["north", "W".repeat(64), "plant", "東京都のデータセンター第二棟", "i"];

/**
 * Returns the members and links of a cluster. `variant` selects the ids, captions and links.
 * @type {(size: number, islands: number, variant: number)
 *   => [Parameters<Draw>[1], Parameters<Draw>[2]]}
 */
function cluster(size, islands, variant) {
  // The islands differ in size, unless each has one member.
  const skew = islands < size ? 1.3 : 1;
  const name = NAMES[variant % NAMES.length];
  const members = Array.from({ length: size }, (_, index) => ({
    node: variant % 5 ? index + 1 : `184467440737095516${index}`,
    island: `${Math.floor(islands * (index / size) ** skew + 0.01)} ${name}`,
    caption: variant % 4 ? CAPTIONS[(index + variant) % CAPTIONS.length] : "unreachable",
    state: "",
    trouble: false,
    title: "",
  }));
  const links = members.flatMap((a, index) =>
    members
      .slice(index + 1)
      .map((b) => ({
        a: a.node,
        b: b.node,
        how: a.island === b.island ? "direct" : "through",
        label: "600 ms",
        title: "",
      })),
  );
  return [members, links.filter((_, index) => variant % 3 > 0 || index % 3 === 0)];
}

/**
 * Returns whether a line segment passes through a box, by clipping the segment.
 * @type {(line: SVGLineElement, box: DOMRect) => boolean}
 */
function passesThrough(line, box) {
  const [x1, y1, x2, y2] = [line.x1, line.y1, line.x2, line.y2].map(({ baseVal }) => baseVal.value);
  /** @type {(from: number, to: number, min: number, size: number) => number[]} */
  const clip = (from, to, min, size) =>
    [min - 1, min + size + 1].map((edge) => (edge - from) / (to - from)).sort((a, b) => a - b);
  const [x, y] = [clip(x1, x2, box.x, box.width), clip(y1, y2, box.y, box.height)];
  return Math.max(0, x[0], y[0]) < Math.min(1, x[1], y[1]);
}

/**
 * Returns the faults of a diagram.
 * @param {SVGSVGElement} svg
 */
function findFaults(svg) {
  const texts = [...svg.querySelectorAll("text")].filter((text) => text.textContent);
  const boxes = texts.map((text) => text.getBBox());
  const lines = [...svg.querySelectorAll("line")];
  const discs = [...svg.querySelectorAll("circle")].filter((disc) => disc.closest(".member"));
  const discBoxes = discs.map((disc) => disc.getBBox());
  const view = svg.viewBox.baseVal;
  /** @type {(a: DOMRect, b: DOMRect) => boolean} */
  const overlap = (a, b) =>
    a.x < b.x + b.width && b.x < a.x + a.width && a.y < b.y + b.height && b.y < a.y + a.height;
  /** @type {(disc: DOMRect, box: DOMRect) => boolean} */
  const touches = ({ x, y, width }, box) =>
    width / 2 >
    Math.hypot(
      Math.max(box.x - x - width / 2, x + width / 2 - box.x - box.width, 0),
      Math.max(box.y - y - width / 2, y + width / 2 - box.y - box.height, 0),
    );
  const faults = boxes.flatMap((box, index) =>
    Object.entries({
      "overlaps a label": boxes.slice(index + 1).some((other) => overlap(box, other)),
      "overlaps a line": lines.some((line) => passesThrough(line, box)),
      "overlaps a member":
        !texts[index].matches(".number") && discBoxes.some((disc) => touches(disc, box)),
      "is cut off":
        box.x < view.x - 1 ||
        box.x + box.width > view.x + view.width + 1 ||
        box.y < view.y - 1 ||
        box.y + box.height > view.y + view.height + 1,
    })
      .filter(([, applies]) => applies)
      .map(([fault]) => `"${texts[index].textContent}" ${fault}`),
  );
  return svg.clientWidth / view.width < 0.45 ? [...faults, "the text is too small"] : faults;
}

/**
 * Returns the faults of all diagrams, and the numbers of diagrams and link labels.
 * @param {Draw} draw
 */
export function checkDiagrams(draw) {
  const svg = /** @type {SVGSVGElement} */ (document.querySelector("#islands"));
  const result = { faults: /** @type {string[]} */ ([]), diagrams: 0, latencies: 0 };
  for (const width of [300, 760]) {
    svg.style.width = `${width}px`;
    for (let size = 1; size <= 15; size += 1) {
      for (const islands of [1, 2, 3, size]) {
        draw(svg, ...cluster(size, islands, result.diagrams + size));
        const name = `${size} members, ${islands} islands, ${width} px`;
        result.faults.push(...findFaults(svg).map((fault) => `${name}: ${fault}`));
        result.diagrams += 1;
        result.latencies += svg.querySelectorAll(".latency").length;
      }
    }
  }
  svg.style.width = "";
  return result;
}
