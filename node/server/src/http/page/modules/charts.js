// The charts of the last ten minutes.

import { drawCurve } from "../picture.js";
import { byId, element } from "./dom.js";
import { formatBytes, formatMicros } from "./format.js";

/** @import { Curve } from "../picture.js" */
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
  const curves = [
    {
      name: "Throughput (entries/s)",
      now: rate(steps[steps.length - 1]).toFixed(0),
      curves: [points(rate)],
      most: 10,
    },
    {
      name: "Write latency (p50, p99)",
      now: latency,
      curves: [latencyMs("p50_us"), latencyMs("p99_us")],
      most: 1,
    },
    {
      name: "New terms (elections)",
      now: String(terms),
      most: 1,
      curves: [points((step) => increase(step.before.term, step.term))],
    },
    {
      name: "Log size",
      now: formatBytes(last.log_bytes),
      curves: [points((step) => step.log_bytes)],
      most: 1e5,
    },
  ];
  const [begins, ends] = [samples[0].at_ms, last.at_ms];
  const box = byId("curves");
  if (box.children.length !== curves.length) {
    box.replaceChildren(...curves.map(() => element("figure")));
  }
  curves.forEach((curve, nth) => drawCurve(box.children[nth], { ...curve, begins, ends }));
}
