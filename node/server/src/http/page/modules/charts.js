// The charts of the last ten minutes.

import { byId, element, updateChildren } from "./dom.js";
import { formatBytes, formatMicros } from "./format.js";

/** @import { Integer } from "./api.js" */
/**
 * A sample of `/v1/history`.
 * @typedef {object} Sample
 * @property {number} at_ms
 * @property {Integer} term
 * @property {Integer} commit
 * @property {number} log_bytes
 * @property {number | null} p50_us
 * @property {number | null} p99_us
 */
/** @typedef {Sample & { before: Sample }} Step */
/** @typedef {[time: number, value: number | null][]} Curve A null value leaves a gap. */
/**
 * @typedef {object} Chart
 * @property {string} name
 * @property {string} now The current value.
 * @property {Curve[]} curves One or two.
 * @property {(peak: number) => number} axisMax Returns the upper end of the y-axis.
 * @property {(value: number) => string} formatTick
 */

/** @type {(from: Integer, to: Integer) => number} */
const increase = (from, to) => Math.max(0, Number(BigInt(to) - BigInt(from)));

/** @param {Sample[]} samples */
export function showCharts(samples) {
  if (samples.length < 2) {
    byId("curves").textContent = "The charts appear in a few seconds.";
    return;
  }
  const last = samples[samples.length - 1];
  const steps = samples.slice(1).map((sample, nth) => ({ ...sample, before: samples[nth] }));
  /** @type {(value: (step: Step) => number | null) => Curve} */
  const points = (value) => steps.map((sample) => [sample.at_ms, value(sample)]);
  /** @param {Step} step */
  const rate = (step) =>
    (increase(step.before.commit, step.commit) * 1000) /
    Math.max(1, step.at_ms - step.before.at_ms);
  /** @param {"p50_us" | "p99_us"} name */
  const latencyMs = (name) => points((step) => (step[name] === null ? null : step[name] / 1000));
  const latency =
    last.p50_us === null || last.p99_us === null
      ? "no writes here"
      : `${formatMicros(last.p50_us)}, ${formatMicros(last.p99_us)}`;
  const terms = increase(samples[0].term, last.term);
  /** @type {Chart[]} */
  const charts = [
    {
      name: "Throughput (entries/s)",
      now: rate(steps[steps.length - 1]).toFixed(0),
      curves: [points(rate)],
      axisMax: (peak) => roundUp(Math.max(peak, 10)),
      formatTick: String,
    },
    {
      name: "Write latency (p50, p99)",
      now: latency,
      curves: [latencyMs("p50_us"), latencyMs("p99_us")],
      axisMax: roundUp,
      formatTick: (ms) => (ms < 1000 ? `${ms} ms` : `${ms / 1000} s`),
    },
    {
      name: "New terms (elections)",
      now: String(terms),
      curves: [points((step) => increase(step.before.term, step.term))],
      axisMax: roundUp,
      formatTick: String,
    },
    {
      name: "Log size",
      now: formatBytes(last.log_bytes),
      curves: [points((step) => step.log_bytes)],
      axisMax: (peak) => 2 ** Math.max(17, Math.ceil(Math.log2(peak))),
      formatTick: (bytes) => formatBytes(bytes).replace(".0", ""),
    },
  ];
  updateChildren(
    byId("curves"),
    charts.map((chart) => drawChart(chart, samples[0].at_ms, last.at_ms)),
  );
}

/**
 * Rounds up to 2, 4, 6, 8 or 10 times a power of ten, so that the middle tick is an integer.
 * @param {number} value
 */
function roundUp(value) {
  if (value <= 2) return 2;
  const step = 2 * 10 ** (Math.ceil(Math.log10(value)) - 1);
  return step * Math.ceil(value / step);
}

/**
 * Returns a line chart whose y-axis starts at zero.
 * @param {Chart} chart
 * @param {number} startMs
 * @param {number} endMs
 */
function drawChart({ name, now, curves, axisMax, formatTick }, startMs, endMs) {
  const max = axisMax(Math.max(...curves.flat().map(([, value]) => value ?? 0)));
  /** @param {Curve} points */
  const pathData = (points) =>
    points
      .map(([time, value], index) => {
        if (value === null) return "";
        const x = (100 * (time - startMs)) / Math.max(1, endMs - startMs);
        const point = `${x.toFixed(2)} ${(100 - (100 * value) / max).toFixed(2)}`;
        // A segment of zero length makes an isolated point visible.
        return typeof points[index - 1]?.[1] === "number" ? `L${point}` : `M${point}h0`;
      })
      .join("");
  const svg = svgElement("svg", {
    viewBox: "0 0 100 100",
    preserveAspectRatio: "none",
    role: "img",
    "aria-label": `${name}: ${now}, on a scale from 0 to ${formatTick(max)}`,
  });
  svg.append(
    svgElement("path", { class: "grid", d: "M0 0h100M0 50h100M0 100h100" }),
    ...curves.map((points, index) =>
      svgElement("path", { class: index ? "second" : "first", d: pathData(points) }),
    ),
  );
  /** @type {(className: string, labels: string[]) => HTMLElement} */
  const axis = (className, labels) =>
    element("small", { className }, ...labels.map((label) => element("span", {}, label)));
  const times = [startMs, endMs].map((ms) => new Date(ms).toTimeString().slice(0, 8));
  return element(
    "figure",
    {},
    element("figcaption", {}, name, element("b", {}, now)),
    axis("y-axis", [formatTick(max), formatTick(max / 2), "0"]),
    svg,
    axis("x-axis", times),
  );
}

/** @type {(name: string, attributes: Record<string, string>) => SVGElement} */
function svgElement(name, attributes) {
  const created = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) created.setAttribute(key, value);
  return created;
}
