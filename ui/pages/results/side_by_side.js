// A few runs beside each other, with a line for each argument and metric.
import { html } from "../../vendor/preact.js";
import { span } from "../../lib/jobs.js";
import { numbersAmong } from "./numbers.js";

export const SIDE_BY_SIDE_MAX = 4;

/** @typedef {[name: string, cells: string[]]} Line */

/** @param {string} name @param {(number | null | undefined)[]} values @returns {Line} */
function figures(name, values) {
  const spell = numbersAmong(values);
  return [name, values.map((value) => (value === undefined ? "–" : spell(value)))];
}

/** @param {api.RunComparison} table @returns {Line[]} */
function linesOf({ items: runs, arguments: names, metrics, ranking }) {
  /** @param {string} name @param {(run: api.ComparedRun) => string} text @returns {Line} */
  const texts = (name, text) => [name, runs.map(text)];
  /** @param {string} name @param {"last" | "best"} which */
  const metric = (name, which) =>
    figures(
      `${which} ${name}`,
      runs.map((run) => run.metrics[name]?.[which]),
    );
  return [
    ...(ranking
      ? [
          figures(
            "Score",
            runs.map((run) => run.score?.value),
          ),
        ]
      : []),
    ...names.map((name) =>
      texts(name, (run) => (Object.hasOwn(run.arguments, name) ? run.arguments[name] : "–")),
    ),
    ...metrics.flatMap(({ name, goal, has_curve: hasCurve }) =>
      goal && hasCurve ? [metric(name, "last"), metric(name, "best")] : [metric(name, "last")],
    ),
    texts("State", (run) => run.state),
    texts("Time", (run) => span(run.run_s)),
  ];
}

/** @param {Line} line */
const drawLine = ([name, cells]) => html`<tr class=${new Set(cells).size > 1 ? "differs" : ""}>
  <th scope="row">${name}</th>${cells.map((cell) => html`<td>${cell}</td>`)}
</tr>`;

/** @param {{table: api.RunComparison}} props */
export const SideBySide = ({ table }) => html`<table class="attempts side-by-side">
  <caption>Side by side. What differs is bold.</caption>
  <thead><tr>
    <th scope="col">Run</th>
    ${table.items.map((e) => html`<th scope="col"><a href=${`/jobs/${e.id}`}>${e.name}</a></th>`)}
  </tr></thead>
  <tbody>${linesOf(table).map(drawLine)}</tbody>
</table>`;
