// The results of one job or several: overlaid curves, and the table of runs or a run's values.
import { html, useMemo } from "../../vendor/preact.js";
import { dollars } from "../../lib/fmt.js";
import { span } from "../../lib/jobs.js";
import { useResource } from "../../lib/live.js";
import { Facts, State } from "../../lib/page.js";
import { query, setQuery } from "../../lib/router.js";
import { Table } from "../../lib/table.js";
import { colorAt, Curves, number } from "./curves.js";

const METRICS_IN_TABLE = 3;
const METRICS_MAX = 12;
const WARNINGS_SHOWN = 5;

/** @typedef {import("../../lib/table.js").Column<api.ComparedRun>} Column */

/** Return the address of the jobs' table. @param {string[]} jobs @param {string} [ending] */
export function resultsPath([first, ...others], ending = "") {
  const asked = new URLSearchParams({ others: others.join(","), metrics: query("metric") });
  return `/jobs/${encodeURIComponent(first)}/results${ending}?${asked}`;
}

/** @param {string[]} jobs @param {number} curves @param {boolean} isOpen */
export function useResults(jobs, curves, isOpen) {
  const path = `${resultsPath(jobs)}&curves=${curves}`;
  // A resource keeps its first topics, so final results need an address of their own.
  const final = useResource(jobs.length && !isOpen ? `${path}#final` : null);
  const isBeingRead =
    final.data?.items.some((/** @type {api.ComparedRun} */ run) => run.is_being_read);
  const growing = useResource(jobs.length && (isOpen || isBeingRead) ? path : null, "metrics");
  return isOpen || (isBeingRead && growing.at > final.at) ? growing : final;
}

/** Return an input that narrows the metrics by their names. */
export function MetricFilter() {
  /** @param {{target: HTMLInputElement}} event */
  const choose = ({ target }) => setQuery({ metric: target.value });
  return html`<input type="search" placeholder="Metrics, such as: loss, acc" aria-label="Metrics"
    value=${query("metric")} onInput=${choose} />`;
}

/** @param {{table: api.RunComparison}} props */
export function Runs({ table }) {
  const isOne = table.items.length === 1;
  const warnings = table.items.flatMap((run) =>
    run.warnings.map((text) => (isOne ? text : `${run.name}: ${text}`)));
  const more = warnings.length - WARNINGS_SHOWN;
  return html`<section class="results" aria-label="Results">
    ${warnings.length > 0 && html`<div class="explain failed" role="note">
      ${warnings.slice(0, WARNINGS_SHOWN).map((text) => html`<p class="whole">${text}</p>`)}
      ${more > 0 && html`<p class="muted">hostctl job compare lists ${more} more.</p>`}
    </div>`}
    <${Curves} table=${table} />
    <${isOne ? Values : RunTable} table=${table} />
    ${table.notes.map((text) => html`<p class="muted">Note: ${text}.</p>`)}
  </section>`;
}

/** Show the metrics that have no chart. @param {{table: api.RunComparison}} props */
function Values({ table }) {
  const rows = Object.entries(table.items[0].metrics)
    .filter(([, metric]) => !metric.curves?.length)
    .slice(0, METRICS_MAX)
    .map(([name, metric]) => [
      name,
      html`${number(metric.last)} <small class="muted">from ${metric.source}</small>`,
    ]);
  return rows.length ? html`<${Facts} rows=${rows} />` : null;
}

/** @param {{table: api.RunComparison}} props */
function RunTable({ table }) {
  const columns = useMemo(() => columnsOf(table), [table]);
  return html`<${Table} rows=${table.items} columns=${columns} name="runs" />
    ${table.items.some((run) => !run.is_finished) &&
    html`<p class="muted">* This run is unfinished, so its values are not final.</p>`}`;
}

/** @param {api.RunComparison} table @returns {Column[]} */
function columnsOf(table) {
  const runs = table.items;
  const metrics = table.metrics.slice(0, query("metric") ? METRICS_MAX : METRICS_IN_TABLE);
  const hours = runs.some((run) => run.gpu_hours) ? "gpu_hours" : "core_hours";
  /** @param {api.ComparedRun} run */
  const link = (run) => html`<i style=${{ background: `var(${colorAt(runs.indexOf(run))})` }}></i>
    <a href=${`/jobs/${run.id}`} title=${run.id}>${run.name}</a>${run.is_finished ? "" : " *"}
    ${run.is_being_read && html`<small class="muted"> (reading)</small>`}`;
  /** @type {Column[]} */
  const columns = [
    { name: "Run", by: (run) => runs.indexOf(run), of: link },
    ...table.arguments.map((name) => argumentColumn(name, runs)),
    ...metrics.flatMap((metric) => [
      metricColumn(metric, "last", runs),
      ...(metric.goal && metric.has_curve ? [metricColumn(metric, "best", runs)] : []),
    ]),
    { name: "State", by: (run) => run.state, of: (run) => html`<${State} state=${run.state} />` },
    { name: "Time", right: true, by: (run) => run.run_s, of: (run) => span(run.run_s) },
    {
      name: hours === "gpu_hours" ? "GPU-h" : "Core-h",
      right: true,
      by: (run) => run[hours],
      of: (run) => run[hours].toFixed(2),
    },
  ];
  if (runs.some((run) => run.dollars)) {
    const by = (/** @type {api.ComparedRun} */ run) => run.dollars ?? 0;
    columns.push({ name: "Cloud", right: true, by, of: (run) => dollars(by(run)) });
  }
  return columns;
}

/** @param {string} name @param {api.ComparedRun[]} runs @returns {Column} */
function argumentColumn(name, runs) {
  /** @param {api.ComparedRun} run */
  const text = (run) => (Object.hasOwn(run.arguments, name) ? run.arguments[name] : "");
  const isNumeric = runs.every((run) => Number.isFinite(Number(text(run))));
  return {
    name,
    by: (run) => (isNumeric ? parseFloat(text(run)) : text(run)),
    of: (run) => html`<span title=${text(run)}>${text(run) || "–"}</span>`,
  };
}

/**
 * @param {api.MetricInfo} metric @param {"last" | "best"} which @param {api.ComparedRun[]} runs
 * @returns {Column}
 */
function metricColumn({ name, goal }, which, runs) {
  const by = (/** @type {api.ComparedRun} */ run) => run.metrics[name]?.[which] ?? NaN;
  const winner = goal && Math[goal](...runs.map(by).filter(Number.isFinite));
  /** @param {api.ComparedRun} run */
  const cell = (run) => {
    if (!Object.hasOwn(run.metrics, name)) return "–";
    const own = run.metrics[name];
    const Tag = by(run) === winner ? "strong" : "span";
    return html`<${Tag} title=${`from ${own.source}`}>${number(own[which])}<//>`;
  };
  return { name: `${which} ${name}`, right: true, by, of: cell };
}
