// The page that compares the runs of chosen jobs.
import { html } from "../../vendor/preact.js";
import { commandLine } from "../../lib/fmt.js";
import { useResource } from "../../lib/live.js";
import { Empty, Loaded, Page } from "../../lib/page.js";
import { query, setQuery } from "../../lib/router.js";
import { MetricFilter, resultsPath, Runs, useResults } from "./runs.js";
import { SIDE_BY_SIDE_MAX, SideBySide } from "./side_by_side.js";

const CHARTS = 4;
const OFFERED = "/jobs?all=1&limit=100";

export default function Compare() {
  const jobs = query("jobs").split(",").filter(Boolean);
  /** @type {api.JobInfo[]} */
  const recent = [
    ...(useResource(`${OFFERED}&mine=1`, "state").data?.items ?? []),
    ...(useResource(OFFERED, "state").data?.items ?? []),
  ];
  const known = new Map(recent.map((job) => [job.id, job]));
  const shown = useResults(
    jobs,
    CHARTS,
    jobs.some((id) => !known.get(id)?.ended_at_us),
  );
  const choose = (/** @type {string[]} */ ids) =>
    setQuery({ jobs: ids.join(","), mean_over: null });
  /** @param {{target: HTMLSelectElement}} event */
  const add = ({ target }) => choose([...jobs, target.value]);
  /** @param {string} id */
  const chip = (id) => {
    const name = id.replace(/^[^_]+/, (whole) => known.get(whole)?.name ?? whole);
    const remove = () => choose(jobs.filter((other) => other !== id));
    return html`<button aria-label=${`Remove ${name}`} onClick=${remove}>${name} ✕</button>`;
  };
  const offered = [...known.values()].filter(
    (job) => !job.schedule && !job.is_withheld && !jobs.includes(job.id),
  );
  const download =
    jobs.length > 0 &&
    html`<a class="button" download href=${`/api/v1${resultsPath(jobs, ".csv")}`}>Download CSV</a>`;
  const words = [...jobs, ...(query("metric") ? ["--metric", query("metric")] : [])];
  if (query("all") === "1") words.push("--all");
  if (query("mean_over")) words.push("--mean-over", query("mean_over"));
  /** @param {api.RunComparison} table */
  const draw = (table) => html`
    ${
      table.items.length > 1 &&
      table.items.length <= SIDE_BY_SIDE_MAX &&
      html`<${SideBySide} table=${table} />`
    }
    <${Runs} table=${table} />
    <p class="muted whole">${
      table.metrics.length
        ? `Metrics: ${table.metrics.map((each) => each.name).join(", ")}`
        : "No run has printed or written such a metric."
    }</p>`;
  return html`<${Page} title="Compare runs" crumbs=${[["Queue", "/queue"]]} actions=${download}
    command=${`hostctl job compare ${commandLine(words) || "JOB..."}`}>
    <div class="toolbar chosen">
      ${jobs.map(chip)}
      <select aria-label="Add a job" key=${jobs.length} onChange=${add}>
        <option value="">Add a job…</option>
        ${offered.map(
          (job) => html`<option value=${job.id}>
          ${job.name} (${job.owner}, ${job.state}, ${job.id.slice(-6)})</option>`,
        )}
      </select>
      <${MetricFilter} />
    </div>
    ${
      jobs.length
        ? html`<${Loaded} of=${shown}>${draw}<//>`
        : html`<${Empty} title="Add the jobs that you want to compare"
          command="hostctl submit --each lr=0.1,0.01 train.py --lr {lr}" />`
    }
  <//>`;
}
