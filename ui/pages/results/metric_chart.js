// The chart of one metric, with its switches for scale, smoothing and size.
import { html, useMemo, useState } from "../../vendor/preact.js";
import { Chart } from "../../lib/chart.js";

/** Lines with more different steps than this are drawn on a grid of so many columns. */
const COLUMNS_MAX = 1_000;
/** The larger view takes this part of the window's height. */
const LARGE = 0.65;

/** @typedef {{steps: number[], values: number[]}} Points */

/**
 * @param {{
 *   title: string, steps: string, note: string, format: (value: number) => string,
 *   badge: string, lines: {curve: Points, name: string, color: string}[],
 * }} props
 */
export function MetricChart({ lines, note, ...chart }) {
  const [isLog, setLog] = useState(false);
  const [isLarge, setLarge] = useState(false);
  const [weight, setWeight] = useState(0);
  const drawn = useMemo(() => {
    const curves = lines.map((line) => smoothed(line.curve, weight));
    const { at, columns } = aligned(curves);
    const shown = lines.map((line, order) => ({
      ...line,
      values: columns[order].map((value) => (isLog && value != null && value <= 0 ? null : value)),
      /** @param {number} step */
      readAt(step) {
        const index = nearest(line.curve.steps, step);
        if (index < 0) return null;
        const value = curves[order].values[index];
        const smooth = weight ? ` (smoothed ${chart.format(value)})` : "";
        const place = `${chart.steps} ${Number(line.curve.steps[index].toPrecision(10))}`;
        const text = `${chart.format(line.curve.values[index])}${smooth} at ${place}`;
        return { at: line.curve.steps[index], value, text };
      },
    }));
    return { at, lines: shown };
  }, [lines, weight, isLog]);
  const isCut = isLog && lines.some((line) => line.curve.values.some((value) => value <= 0));
  /** @param {{target: HTMLInputElement}} event */
  const smooth = ({ target }) => setWeight(Number(target.value));
  return html`<${Chart} ...${chart} ...${drawn} isLog=${isLog}
    height=${isLarge ? Math.round(innerHeight * LARGE) : undefined}
    note=${isCut ? `${note}; a logarithmic scale leaves out values up to 0` : note}>
    <div class="chart-tools" role="group" aria-label=${`View of ${chart.title}`}>
      <button class="quiet" aria-pressed=${isLog} onClick=${() => setLog(!isLog)}>Log scale</button>
      <button class="quiet" aria-pressed=${isLarge} onClick=${() => setLarge(!isLarge)}>
        Larger</button>
      <label>Smoothing
        <input type="range" min="0" max="0.98" step="0.02" value=${weight} onInput=${smooth} />
      </label>
    </div>
  <//>`;
}

/** Return the index of the nearest step, or -1. @param {number[]} steps @param {number} step */
function nearest(steps, step) {
  const distances = steps.map((each) => Math.abs(each - step));
  return distances.lastIndexOf(Math.min(...distances));
}

/**
 * Return the exponential moving average, which begins at the first value.
 * @param {Points} curve @param {number} weight
 */
function smoothed({ steps, values }, weight) {
  let sum = 0;
  let mass = 0;
  const means = values.map((value) => {
    sum = sum * weight + value;
    mass = mass * weight + 1;
    return sum / mass;
  });
  return { steps, values: means };
}

/** Put curves on one rising list of steps, for uPlot. @param {Points[]} curves */
export function aligned(curves) {
  const steps = [...new Set(curves.flatMap((curve) => curve.steps))].sort((a, b) => a - b);
  const width = steps.length > COLUMNS_MAX ? (steps[steps.length - 1] - steps[0]) / COLUMNS_MAX : 0;
  const snap = (/** @type {number} */ step) => (width ? Math.round(step / width) * width : step);
  const at = [...new Set(steps.map(snap))];
  const columns = curves.map((curve) => {
    /** @type {Map<number, number>} */
    const values = new Map();
    curve.steps.map(snap).forEach((step, order) => {
      // Of the points in one column the highest stays, so that no spike is hidden.
      values.set(step, Math.max(curve.values[order], values.get(step) ?? -Infinity));
    });
    return at.map((step) => values.get(step) ?? null);
  });
  return { at, columns };
}
