// One chart for each metric, with a line for each run, attempt and rank.
import { html, useMemo } from "../../vendor/preact.js";
import { query, setQuery } from "../../lib/router.js";
import { MetricChart } from "./metric_chart.js";
import { number, numbersAmong } from "./numbers.js";

const COLORS = 8;
const SOURCES_NAMED = 2;
/** A run is named by its arguments if they are no longer than this. */
const LABEL_CHARS = 40;
/** @type {Record<string, string>} */
const AXES = { step: "Step", epoch: "Epoch", seconds: "Time" };
const UNITS = [
  { name: "hour", s: 3_600 },
  { name: "minute", s: 60 },
];

/** Return the token of a run's colour. @param {number} at */
export const colorAt = (at) => `--run-${at % COLORS}`;

/** @param {{table: api.RunComparison, hidden: Set<string>}} props hidden: ids of runs */
export function Curves({ table, hidden }) {
  const axis = Object.hasOwn(AXES, query("axis")) ? query("axis") : "";
  const charts = useMemo(() => {
    const metrics = [...table.metrics].sort((a, b) => Number(b.is_score) - Number(a.is_score));
    return metrics.flatMap((metric) => chartsOf(table, metric, hidden, axis));
  }, [table, hidden, axis]);
  if (!charts.length) return null;
  return html`<${AxisChoice} table=${table} chosen=${axis} />
    <div class="charts">
      ${charts.map(
        (chart) => html`<${MetricChart} key=${chart.title + chart.steps} ...${chart} />`,
      )}
    </div>`;
}

/** Offer the axes that any curve has. @param {{table: api.RunComparison, chosen: string}} props */
function AxisChoice({ table, chosen }) {
  const curves = table.items.flatMap((run) =>
    Object.values(run.metrics).flatMap((metric) => metric.curves ?? []),
  );
  const isPossible = (/** @type {string} */ axis) =>
    curves.some((curve) => curve.other_axes?.[axis]);
  const reported = new Set(curves.map((curve) => curve.axis));
  const offered = Object.keys(AXES).filter((axis) => isPossible(axis) || reported.has(axis));
  if (!offered.some(isPossible)) return null;
  // If all curves count the same thing, that axis is the one in which they were reported.
  const own = reported.size === 1 && offered.find((axis) => reported.has(axis));
  const pressed = offered.includes(chosen) ? chosen : own || "";
  return html`<div class="choice axes" role="group" aria-label="Horizontal axis">
    <span class="muted">Axis</span>
    ${(own ? offered : ["", ...offered]).map(
      (axis) => html`<button class="quiet"
      aria-pressed=${axis === pressed} onClick=${() => setQuery({ axis: axis || null })}>
      ${AXES[axis] ?? "As reported"}</button>`,
    )}
  </div>`;
}

/**
 * Return the lines of a metric.
 * @param {api.RunComparison} table @param {string} name @param {Set<string>} hidden
 */
function linesOf(table, name, hidden) {
  const isOne = table.items.length === 1;
  const labels = table.items.map((run) =>
    Object.entries(run.arguments)
      .map((pair) => pair.join("="))
      .join(" "),
  );
  const areLabelsClear =
    new Set(labels).size === labels.length &&
    labels.every((label) => label && label.length < LABEL_CHARS);
  return table.items.flatMap((run, at) => {
    const own = Object.hasOwn(run.metrics, name) ? run.metrics[name] : undefined;
    const curves = [...(own?.curves ?? []), ...(own?.other_ranks ?? [])];
    const lastAttempt = Math.max(...curves.map((curve) => curve.attempt));
    return curves.map((curve) => {
      const label = [
        !isOne && (areLabelsClear ? labels[at] : run.name),
        isOne && curve.rank != null && `rank ${curve.rank}`,
        run.attempts > 1 && `attempt ${curve.attempt}`,
      ]
        .filter(Boolean)
        .join(", ");
      const isLast = own && curve === own.curves?.at(-1);
      // Under the badge "score", a figure is the score, which need not be the last value.
      const score = isLast && run.score?.metric === name ? run.score.value : null;
      const isOther = score == null && table.ranking?.metric === name;
      return {
        curve,
        isHidden: hidden.has(run.id),
        label,
        name: label ? `${label}:${isOther ? " last" : ""}` : `${score == null ? "last" : "score"}:`,
        color: colorAt(isOne ? (curve.rank ?? curve.attempt - 1) : at),
        isDashed: curve.attempt < lastAttempt,
        value: score ?? (isLast ? own.last : (curve.values.at(-1) ?? null)),
      };
    });
  });
}

/**
 * Return the charts of a metric. Curves that lack the chosen axis get a chart with their own.
 * @param {api.RunComparison} table @param {api.MetricInfo} metric @param {Set<string>} hidden
 * @param {string} chosen
 */
function chartsOf(table, { name, is_score: isScore }, hidden, chosen) {
  const all = linesOf(table, name, hidden).map((line) => {
    const steps = line.curve.other_axes?.[chosen];
    return steps ? { ...line, curve: { ...line.curve, axis: chosen, steps } } : line;
  });
  return [...new Set(all.map((line) => line.curve.axis))].map((axis) => {
    const own = all.filter((line) => line.curve.axis === axis);
    const { unit, lines } = axis === "seconds" ? inUnitOfTime(own) : { unit: axis, lines: own };
    const by = axis === "seconds" ? `by ${unit}s of running time` : `by ${axis}`;
    const spell = numbersAmong(lines.map((line) => line.value));
    const lack = chosen && chosen !== axis ? `; it has no ${AXES[chosen].toLowerCase()} axis` : "";
    return {
      title: name,
      badge: isScore ? "score" : "",
      steps: unit,
      note: `${by}, from ${sourcesOf(lines, table.items.length > 1)}${lack}`,
      format: number,
      lines: lines.filter((line) => !line.isHidden).map((e) => ({ ...e, figure: spell(e.value) })),
    };
  });
}

/** @param {ReturnType<typeof linesOf>} lines Their steps are seconds. */
function inUnitOfTime(lines) {
  const longest = Math.max(...lines.map((line) => line.curve.steps.at(-1) ?? 0));
  const { name, s } = UNITS.find((unit) => longest > 3 * unit.s) ?? { name: "second", s: 1 };
  const scaled = (/** @type {number} */ seconds) => Number((seconds / s).toPrecision(6));
  return {
    unit: name,
    lines: lines.map((line) => ({
      ...line,
      curve: { ...line.curve, steps: line.curve.steps.map(scaled) },
    })),
  };
}

/** @param {ReturnType<typeof linesOf>} lines @param {boolean} isMany There are several runs. */
function sourcesOf(lines, isMany) {
  const sources = [...new Set(lines.map((line) => line.curve.source))];
  const more = sources.length > SOURCES_NAMED ? " and others" : "";
  const ranks = [...new Set(lines.flatMap((line) => line.curve.rank ?? []))];
  const ofGangs = isMany && ranks.length ? `; of a gang, only rank ${ranks.join(" or ")}` : "";
  return sources.slice(0, SOURCES_NAMED).join(", ") + more + ofGangs;
}
