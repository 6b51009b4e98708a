// What a job's page leads with: curves and pictures, and the actions that keep them.
import { html, useEffect, useMemo, useState } from "../../vendor/preact.js";
import { lacks, notOpen } from "../../lib/access.js";
import { Action } from "../../lib/action.js";
import { request } from "../../lib/api.js";
import { look } from "../../lib/files.js";
import { count, moment } from "../../lib/fmt.js";
import { whose } from "../../lib/owners.js";
import { resultsPath, Runs, useResults } from "./runs.js";

const CHARTS = 3;
const PICTURES = 6;
const PICTURE = /\.(png|jpe?g|gif|webp)$/i;
/** Listing a job's files is costly, and they are saved only now and then. */
const LIST_EVERY_S = 30;

/**
 * The page begins with the job's warnings, so its results do not repeat them.
 * @param {api.JobDetails} job @param {api.RunComparison} table
 */
function withoutWarningsOf(job, table) {
  const isNew = (/** @type {string} */ text) => !job.warnings?.some((each) => each.includes(text));
  const items = table.items.map((run) => ({ ...run, warnings: run.warnings.filter(isNew) }));
  return { ...table, items };
}

/** Draws no table for a job without results. @param {{job: api.JobDetails}} props */
export function JobResults({ job }) {
  const shown = useResults(job.started_at_us ? [job.id] : [], CHARTS, !job.ended_at_us);
  /** @type {api.RunComparison | undefined} */
  const table = useMemo(
    () => shown.data && withoutWarningsOf(job, shown.data),
    [shown.data, job.warnings?.join()],
  );
  const hasTable =
    table &&
    (table.metrics.length > 0 ||
      table.arguments.length > 0 ||
      table.items.some((run) => run.warnings.length));
  return html`${hasTable && html`<${Runs} table=${table} />`}
    ${!hasTable && table?.notes.map((note) => html`<p class="muted">No curves: ${note}.</p>`)}
    ${
      table &&
      table.metrics.length > CHARTS &&
      html`<p>
      <a href=${`/compare?jobs=${job.id}`}>All ${count(table.metrics.length, "metric")}</a></p>`
    }
    ${
      shown.error &&
      !table &&
      html`<p class="muted">Its results cannot be read: ${shown.error.message}.</p>`
    }
    ${job.started_at_us && !notOpen(job) && html`<${Pictures} key=${job.id} job=${job} />`}`;
}

/** Shows the newest pictures among the saved files. @param {{job: api.JobDetails}} props */
function Pictures({ job }) {
  const [files, setFiles] = useState(/** @type {api.JobFile[]} */ ([]));
  useEffect(() => {
    // The tab Files explains a failure.
    request("GET", `/jobs/${job.id}/files?limit=5000`).then(
      (list) => setFiles(list.items),
      () => {},
    );
  }, [job.ended_at_us, job.tasks?.succeeded, Math.floor((job.run_s ?? 0) / LIST_EVERY_S)]);
  const pictures = files
    .filter((file) => file.type === "file" && PICTURE.test(file.path))
    .sort((a, b) => b.mtime_ns - a.mtime_ns)
    .slice(0, PICTURES)
    .sort((a, b) => a.path.localeCompare(b.path, "en", { numeric: true }));
  return (
    pictures.length > 0 &&
    html`<section class="pictures" aria-label="Pictures">
    ${pictures.map((file) => html`<${Picture} key=${file.path} id=${job.id} file=${file} />`)}
  </section>`
  );
}

/** @param {{id: string, file: api.JobFile}} props */
function Picture({ id, file }) {
  const [found, setFound] = useState(/** @type {{picture?: unknown, problem?: string}} */ ({}));
  const path = encodeURIComponent(file.path);
  useEffect(() => {
    const stop = new AbortController();
    look(file.path, `/jobs/${id}/files/content?path=${path}`, stop.signal).then(
      setFound,
      (error) => stop.signal.aborted || setFound({ problem: error.message }),
    );
    return () => stop.abort();
  }, [file.mtime_ns]);
  return html`<a class="panel" href=${`/jobs/${id}?tab=files&file=${path}`}>
    ${found.picture ? html`<img src=${found.picture} alt="" />` : found.problem}
    <small>${file.path}</small>
  </a>`;
}

/** Say when a job and its results are deleted. @param {api.JobProvenance | undefined} record */
export function expiryOf(record) {
  if (record?.is_kept) return "never: it is kept";
  return record?.expires_at_us ? moment(record.expires_at_us).slice(0, 10) : "";
}

/** @param {{job: api.JobDetails, record: api.JobProvenance | undefined}} props */
export function ResultActions({ job, record }) {
  const id = job.id.split("_")[0];
  const thing = whose(job.owner, `job ${job.name}`);
  const disabled = lacks(job, "own");
  const keep = { path: `/jobs/${id}/keep`, disabled, body: () => ({ is_kept: !record?.is_kept }) };
  const consequence =
    "Its image and the volume versions that it has read may then expire." +
    " If the lab limits the age of jobs, so may the job with its files.";
  if (job.schedule) return null;
  return html`<a class="button" href=${`/compare?jobs=${job.id}`}>Compare</a>
    ${
      job.array &&
      job.id === id &&
      job.started_at_us &&
      html`<a class="button" download href=${`/api/v1${resultsPath([id], ".csv")}`}>Download CSV</a>`
    }
    ${
      record?.is_kept
        ? html`<${Action} text="Stop keeping" ...${keep} what=${`Stop keeping ${thing}?`}
          consequence=${consequence}
          command=${`hostctl job keep --undo ${id}`} done=${`${job.name} is no longer kept`} />`
        : html`<${Action} text="Keep" ...${keep} done=${`${job.name} is kept`} />`
    }`;
}
