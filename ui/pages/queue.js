// The lab's queue: jobs that run, jobs that wait in their order, and the other work that waits.
import { html } from "../vendor/preact.js";
import { PRIVATE } from "../lib/access.js";
import { markOf } from "../lib/conflicts.js";
import { commandLine, count, digits } from "../lib/fmt.js";
import {
  coresOf,
  endOf,
  gpusOf,
  JobActions,
  span,
  startOf,
  stateOfJob,
  tasksOf,
} from "../lib/jobs.js";
import { useResource } from "../lib/live.js";
import { NewJob } from "../lib/new_job.js";
import { isMine, Mine, ofOwner } from "../lib/owners.js";
import { Ago, Empty, Loaded, Page, State } from "../lib/page.js";
import { progressOf } from "../lib/progress.js";
import { query, setQuery } from "../lib/router.js";
import { OWNER, Table } from "../lib/table.js";
import { ScoredJobs } from "./results/scores.js";

const [SHOWN, SHOWN_MORE] = [200, 1_000];

/**
 * A cell of two lines; what is cut can be read under the pointer.
 * @param {unknown} first
 * @param {unknown} second
 * @param {string} [title]
 */
const lines = (first, second, title) =>
  html`<div class="two" title=${title}><div>${first}</div>${second ? html`<small>${second}</small>` : null}</div>`;

/** These reasons say no more than the state of an ended job. */
const REPEATS_STATE =
  /^(failed|succeeded|ended with exit status 0|was cancelled|succeeded in all [\d,]+ tasks)$/;

/** @param {api.JobInfo} job */
function why(job) {
  // What it needs has a column of its own, and so has the state.
  const first = REPEATS_STATE.test(job.reason) ? "" : job.remark || job.reason;
  const start = startOf(job.start);
  const second = [
    progressOf(job.progress),
    ...(job.warnings ?? []),
    start && `starts ${start}`,
    job.array && (job.state === "succeeded" ? count(job.tasks.succeeded, "task") : tasksOf(job)),
  ]
    .filter(Boolean)
    .join("; ");
  return lines(
    first || second,
    first && second,
    [job.reason, second, job.start?.cause].filter(Boolean).join("\n"),
  );
}

/** @param {api.JobInfo} job */
function time(job) {
  if (job.ended_at_us)
    return lines(job.run_s == null ? "–" : span(job.run_s), html`<${Ago} at=${job.ended_at_us} />`);
  if (job.run_s != null) return lines(span(job.run_s), endOf(job));
  return lines("–", `at most ${span(job.time_s)}`);
}

/** The columns of jobs. */
/** @type {import("../lib/table.js").Column<api.JobInfo>[]} */
export const JOBS = [
  {
    name: "Job",
    by: (job) => job.name,
    of: (job) =>
      lines(
        html`<a href=${`/jobs/${job.id}`}>${job.name}</a>`,
        job.is_withheld ? PRIVATE : html`<code>${commandLine(job.command).slice(0, 200)}</code>`,
        `${job.name}\n${commandLine(job.command).slice(0, 1_000)}`,
      ),
  },
  { ...OWNER, wide: false },
  {
    name: "State",
    by: stateOfJob,
    of: (job) =>
      lines(
        html`<${State} state=${stateOfJob(job)} />`,
        job.place ? `place ${digits(job.place)}` : markOf(job),
      ),
  },
  {
    name: "Needs",
    wide: true,
    by: gpusOf,
    of: (job) =>
      job.gpu.length
        ? lines(gpusOf(job), coresOf(job), `${gpusOf(job)}; ${coresOf(job)}`)
        : coresOf(job),
  },
  { name: "Why", below: true, grow: true, of: why },
  { name: "Time", wide: true, right: true, by: (job) => job.run_s ?? 0, of: time },
  {
    name: "Actions",
    silent: true,
    right: true,
    of: (job) => html`<div class="buttons"><${JobActions} job=${job} /></div>`,
  },
];

export default function Queue() {
  const [text, all, limit] = [query("q"), query("all") === "1", query("more") ? SHOWN_MORE : SHOWN];
  const asked = new URLSearchParams({
    limit: String(limit),
    ...(text.trim() && { text: text.trim() }),
    ...(isMine() && { mine: "1" }),
    ...(all && { all: "1" }),
  });
  const jobs = useResource(`/jobs?${asked}`, "state", "metrics");
  const ended = all
    ? null
    : html`<button class="quiet" onClick=${() => setQuery({ all: "1" })}>Show ended ones</button>`;
  const empty =
    text || isMine()
      ? html`<${Empty} title="No job is like that">${ended}<//>`
      : html`<${Empty} title=${all ? "No jobs yet" : "No job runs or waits"} command="hostctl submit --gpus 1 python train.py">Everybody's jobs are listed here, in the order in which they will start. ${ended}<//>`;
  return html`<${Page} title="Queue" actions=${html`<${NewJob} />`} command=${`hostctl job list${isMine() ? " --mine" : ""}${all ? " --all" : ""}`}>
    <div class="toolbar">
      <input type="search" placeholder="User, name or id" aria-label="User, name or id" value=${text} onInput=${(/** @type {{target: HTMLInputElement}} */ e) => setQuery({ q: e.target.value })} />
      <${Mine} />
      <label class="check"><input type="checkbox" checked=${all} onChange=${() => setQuery({ all: all ? null : "1" })} />also ended ones</label>
    </div>
    <${Loaded} of=${jobs}>${(/** @type {api.JobList} */ { items, total }) =>
      !items.length
        ? empty
        : html`
      ${
        total > items.length
          ? html`<p class="muted" role="status">The first ${digits(items.length)} of ${digits(total)} jobs are shown; search to find others.
        ${limit === SHOWN ? html` <button class="quiet" onClick=${() => setQuery({ more: "1" })}>Show more</button>` : null}</p>`
          : null
      }
      <div class="queue"><${ScoredJobs} rows=${items} columns=${JOBS} name="jobs" rowPx=${62} id=${(/** @type {api.JobInfo} */ job) => job.id} /></div>`}<//>
    <${OtherWork} text=${text.trim().toLowerCase()} />
  <//>`;
}

/** Where a waiting request leads; empty: nowhere. @param {api.WaitingRequest} request */
const pageOfRequest = ({ id, kind, app_id }) =>
  kind === "job" && id.startsWith("fc-") ? `/jobs/${id}` : app_id ? `/apps/${app_id}` : "";

/** The columns of requests that wait for a container. */
/** @type {import("../lib/table.js").Column<api.WaitingRequest>[]} */
export const WAITING = [
  { name: "Place", right: true, of: (each) => each.place },
  {
    name: "Work",
    of: (each) =>
      pageOfRequest(each)
        ? html`${each.kind} <a href=${pageOfRequest(each)}>${each.name}</a>`
        : `${each.kind} ${each.name}`,
  },
  { name: "Owner", of: (each) => each.owner },
  {
    name: "Why",
    below: true,
    grow: true,
    of: (each) => html`<span title=${each.reason}>${each.reason}</span>`,
  },
  { name: "Since", right: true, of: (each) => html`<${Ago} at=${each.submitted_at_us} />` },
];

/**
 * Functions, sandboxes, shells and build steps wait in the same queue.
 * @param {{text: string}} props
 */
function OtherWork({ text }) {
  /** @type {api.WaitingRequest[]} */
  const all = useResource(`/waiting?jobs=0&limit=${SHOWN + 1}`, "metrics").data?.items ?? [];
  const items = ofOwner(all.slice(0, SHOWN)).filter((each) =>
    `${each.owner} ${each.name} ${each.id}`.toLowerCase().includes(text),
  );
  return items.length
    ? html`<h2>Other work that waits</h2>${all.length > SHOWN ? html`<p class="muted">Of the first ${SHOWN}; more wait behind these.</p>` : null}
    <${Table} rows=${items} columns=${WAITING} name="waiting" id=${(/** @type {api.WaitingRequest} */ each) => each.id} />`
    : null;
}
