// One chart for each metric, with a line for each run and attempt.
import { html, useMemo } from "../../vendor/preact.js";
import { MetricChart } from "./metric_chart.js";

const COLORS = 8;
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

/** @param {{table: api.RunComparison, hidden: Set<string>}} props hidden: ids of runs */
export function Curves({ table, hidden }) {
  const charts = useMemo(
    () => table.metrics.flatMap(({ name }) => chartsOf(table, name, hidden)), [table, hidden]);
  if (!charts.length) return null;
  return html`<div class="charts">
    ${charts.map((chart) => html`<${MetricChart} key=${chart.title + chart.steps} ...${chart} />`)}
  </div>`;
}

/**
 * Return the charts of a metric. Runs that count epochs get another one than those with steps.
 * @param {api.RunComparison} table @param {string} name @param {Set<string>} hidden
 */
function chartsOf(table, name, hidden) {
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
        isHidden: hidden.has(run.id),
        label: words.filter(Boolean).join(", "),
        name: `${words.filter(Boolean).join(", ") || "last"}:`,
        color: colorAt(isOne ? curve.attempt - 1 : at),
        isDashed: curve.attempt < curves[curves.length - 1].attempt,
        figure: number(isLast ? run.metrics[name].last : (curve.values.at(-1) ?? null)),
      };
    }));
  return [...new Set(all.map((line) => line.curve.axis))].map((axis) => {
    const lines = all.filter((line) => line.curve.axis === axis);
    const sources = [...new Set(lines.map((line) => line.curve.source))];
    const more = sources.length > SOURCES_NAMED ? " and others" : "";
    return {
      title: name,
      steps: axis,
      note: `by ${axis}, from ${sources.slice(0, SOURCES_NAMED).join(", ")}${more}`,
      format: number,
      lines: lines.filter((line) => !line.isHidden),
    };
  });
}
