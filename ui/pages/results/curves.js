// One chart for each metric, with a line for each run and attempt.
import { html, useMemo } from "../../vendor/preact.js";
import { Chart } from "../../lib/chart.js";

const COLORS = 8;
/** Lines with more different steps than this are drawn on a grid of so many columns. */
const COLUMNS_MAX = 1_000;
const SOURCES_NAMED = 2;

/** Return the token of a run's colour. @param {number} at */
export const colorAt = (at) => `--run-${at % COLORS}`;

/** Return a metric with four significant digits. @param {number | null} value */
export function number(value) {
  if (value == null) return "NaN";
  const rounded = Number(value.toPrecision(4));
  const isPlain = !value || (Math.abs(value) >= 1e-3 && Math.abs(value) < 1e6);
  return isPlain ? String(rounded) : rounded.toExponential();
}

/** @param {{table: api.RunComparison}} props */
export function Curves({ table }) {
  const charts = useMemo(() => table.metrics.flatMap(({ name }) => chartsOf(table, name)), [table]);
  if (!charts.length) return null;
  return html`<div class="charts">
    ${charts.map((chart) => html`<${Chart} key=${chart.title + chart.steps} ...${chart} />`)}
  </div>`;
}

/**
 * Return the charts of a metric. Runs that count epochs get another one than those with steps.
 * @param {api.RunComparison} table @param {string} name
 */
function chartsOf(table, name) {
  const isOne = table.items.length === 1;
  const all = table.items.flatMap((run, at) =>
    (run.metrics[name]?.curves ?? []).map((curve, order, curves) => {
      const label = Object.entries(run.arguments).map((pair) => pair.join("=")).join(" ");
      const words = [
        !isOne && (label && label.length < 40 ? label : run.name),
        run.attempts > 1 && `attempt ${curve.attempt}`,
      ];
      const isLast = order === curves.length - 1;
      return {
        curve,
        name: `${words.filter(Boolean).join(", ") || "last"}:`,
        color: colorAt(isOne ? curve.attempt - 1 : at),
        isDashed: curve.attempt < curves[curves.length - 1].attempt,
        figure: number(isLast ? run.metrics[name].last : (curve.values.at(-1) ?? null)),
      };
    }));
  return [...new Set(all.map((line) => line.curve.axis))].map((axis) => {
    const lines = all.filter((line) => line.curve.axis === axis);
    const { at, columns } = aligned(lines.map((line) => line.curve));
    const sources = [...new Set(lines.map((line) => line.curve.source))];
    const more = sources.length > SOURCES_NAMED ? " and others" : "";
    return {
      title: name,
      steps: axis,
      note: `by ${axis}, from ${sources.slice(0, SOURCES_NAMED).join(", ")}${more}`,
      at,
      format: number,
      lines: lines.map((line, order) => ({ ...line, values: columns[order] })),
    };
  });
}

/** Put curves on one rising list of steps, for uPlot. @param {api.MetricCurve[]} curves */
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
