// A job, or one task of an array: its results first, then its log, resources, attempts, tasks and
// files.
import { html, useRef } from "../vendor/preact.js";
import { allows, lacks, notOpen, Private, useAccess } from "../lib/access.js";
import { Warnings } from "../lib/conflicts.js";
import { Diagnosis } from "../lib/diagnosis.js";
import { Preview, revisionOf } from "../lib/files.js";
import { bytes, commandLine, count, digits, moment } from "../lib/fmt.js";
import { ChangeJob, PurgeFiles } from "../lib/job_change.js";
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
import { LogView } from "../lib/logview.js";
import { Ago, Empty, Facts, Loaded, Page, State, Tabs } from "../lib/page.js";
import { Progress, progressOf } from "../lib/progress.js";
import { query, setQuery } from "../lib/router.js";
import { sharedWith, Sharing } from "../lib/sharing.js";
import { List, Table } from "../lib/table.js";
import { TensorBoard } from "../lib/tensorboard.js";
import { expiryOf, JobResults, ResultActions } from "./results/of_job.js";
import { Resources } from "./results/resources.js";

/** @typedef {api.JobAttemptInfo} Attempt */

const FILES_MAX = 2_000;
const TASK_LINKS_MAX = 200;

/** @param {{id: string}} props */
export default function Job({ id }) {
  const shown = useResource(`/jobs/${encodeURIComponent(id)}`, "state", "metrics");
  const job = shown.data;
  const record = useResource(
    job && !notOpen(job) ? `/jobs/${job.id}/provenance` : null,
    "state",
  ).data;
  const [whole, index] = (job?.id ?? "").split("_");
  const sharing = useAccess(job && !job.is_withheld ? whole : null);
  const isArray = job?.array && !index;
  const tabs = [
    ["log", "Log"],
    ["curves", "Resources"],
    ["attempts", "Attempts"],
    ...(isArray ? [["tasks", "Tasks"]] : []),
    ["files", "Files"],
    ["about", "About"],
    ...(job?.state === "running" ? [["diagnosis", "Diagnosis"]] : []),
  ];
  const tab = tabs.find(([name]) => name === query("tab"))?.[0] ?? "log";
  // A log is followed until its job ends: after a rerun it is asked for anew.
  const run = useRef({ number: 0, hasEnded: false });
  if (job)
    run.current = {
      number: run.current.number + Number(run.current.hasEnded && !job.ended_at_us),
      hasEnded: !!job.ended_at_us,
    };
  const commands = /** @type {Record<string, string>} */ ({
    log: `hostctl logs -f ${id}`,
    diagnosis: `hostctl explain --stacks ${id}`,
    files: `hostctl job get ${id} --to .`,
  });
  const parts = /** @type {Record<string, unknown>} */ ({
    curves: Resources,
    diagnosis: Diagnosis,
    attempts: Attempts,
    tasks: Tasks,
    files: Files,
    about: About,
  });
  return html`<${Page} title=${job ? (index ? `${job.name}, task ${index}` : job.name) : id} badge=${job && html`<${State} state=${stateOfJob(job)} />`} crumbs=${[["Queue", "/queue"], ...(index ? [[job.name, `/jobs/${whole}?tab=tasks`]] : [])]}
    actions=${job && !job.is_withheld && html`<${ResultActions} job=${job} record=${record} /><${Sharing} kind="job" of=${{ ...job, id: whole }} /><${TensorBoard} job=${job} /><${ChangeJob} key=${job.id} job=${job} /><${JobActions} job=${job} />`} command=${(job?.is_withheld ? null : commands[tab]) ?? `hostctl job show ${id}`}>
    <${Loaded} of=${shown}>${() => html`
      <${Why} job=${job} />
      <${Warnings} of=${job} />
      ${job.is_withheld ? html`<${Private} of=${{ kind: "job", id: whole, owner: job.owner }} />` : html`<p class="command" title=${commandLine(job.command).slice(0, 1_000)}><code>${commandLine(job.command).slice(0, 1_000)}</code></p>`}
      <${Facts} rows=${[
        ["Owner", job.owner || "everybody"],
        ["Shared with", sharedWith(sharing)],
        ["Needs", [gpusOf(job), coresOf(job)].filter(Boolean).join(job.nodes > 1 ? ": " : ", ")],
        ["Place in the queue", job.place],
        ["Starts", [startOf(job.start), job.start?.cause].filter(Boolean).join(", ")],
        ["Runs on", job.hosts.join(", ")],
        ["Tasks", isArray ? tasksOf(job) : ""],
        [
          "Time",
          job.run_s == null
            ? `at most ${span(job.time_s)}`
            : [span(job.run_s), endOf(job)].filter(Boolean).join(", "),
        ],
        ["Ended", job.ended_at_us && html`<${Ago} at=${job.ended_at_us} />`],
        ["Expires", expiryOf(record)],
        [
          "Values",
          Object.entries(job.values)
            .map((pair) => pair.join("="))
            .join(", "),
        ],
      ]} />
      ${
        !job.is_withheld &&
        html`<${Progress} of=${job.progress} />
      <${JobResults} job=${job} />
      <${Tabs} tabs=${tabs} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
      ${tab === "log" ? html`<${LogView} key=${run.current.number} of=${job.id} ofTasks=${isArray} ranks=${job.nodes} />` : html`<${parts[tab]} job=${job} />`}`
      }`}<//>
  <//>`;
}

/**
 * Why it waits, or how it has ended and what may help; of an array, each cause with its tasks.
 * @param {{job: api.JobDetails}} props
 */
function Why({ job }) {
  const hint = (/** @type {api.FailureCause} */ cause) =>
    cause?.hint ? html`<p class="muted whole">Hint: ${cause.hint}</p>` : null;
  const groups = job.causes.filter((/** @type {api.FailureCause} */ cause) => cause.tasks);
  const hasReason =
    job.reason && job.reason !== job.state && job.state !== "succeeded" && job.remark !== "";
  const isSummed = groups.length && job.state === "failed";
  return html`${hasReason && !isSummed ? html`<div class=${`explain ${job.state}`}><strong class="whole">${job.reason}</strong>${groups.length ? null : hint(job.causes[0])}</div>` : null}
    ${
      groups.length
        ? html`<div class="explain failed"><strong>${count(job.tasks.failed ?? 0, "task has", "tasks have")} failed</strong>${groups.map(
            (/** @type {api.FailureCause} */ cause) => html`<p class="whole">
      <a style=${{ textDecoration: "underline" }} href=${`/jobs/${job.id}_${parseInt(cause.tasks)}`}>${count(cause.count, "task")} (${cause.tasks.slice(0, 60)}${cause.tasks.length > 60 ? "…" : ""})</a> ${cause.reason}</p>${hint(cause)}`,
          )}</div>`
        : null
    }`;
}

/** @param {{job: api.JobDetails}} props */
function About({ job }) {
  const image = useResource(
    allows(useAccess(job.image_id), "read") && job.image_id ? `/images/${job.image_id}` : null,
  ).data;
  /** @type {api.JobProvenance | undefined} */
  const record = useResource(notOpen(job) ? null : `/jobs/${job.id}/provenance`, "state").data;
  return html`<${Facts} rows=${[
    ["Id", html`<code>${job.id}</code>`],
    ["Submitted", html`<${Ago} at=${job.submitted_at_us} />`],
    ["Started", job.started_at_us && html`<${Ago} at=${job.started_at_us} />`],
    ["Exit status", job.exit_status],
    [
      "Image",
      job.image_id &&
        html`<a href=${`/images/${job.image_id}`}>${image?.names[0] || image?.title || job.image_id.slice(0, 16)}</a>`,
    ],
    ["Environment", job.environment],
    ["Working directory", job.directory],
    ["Variables", job.env.join(", ")],
    ["Time limit", span(job.time_s)],
    ["Grace", span(job.grace_s)],
    ["Signal", job.signal],
    ["Retries", job.retries],
    ["Priority", job.priority],
    ["Class", job.work_class],
    ["Array", job.array],
    ["Depends on", job.dependency],
    ["Resumable", job.is_resumable ? "yes" : ""],
    ["Resume arguments", job.resume_args?.join(" ")],
    [
      "Git commit",
      record?.git &&
        `${record.git.commit.slice(0, 12)}${record.git.changed_count ? `, with ${count(record.git.changed_count, "changed file")}` : ""}`,
    ],
    ["Inputs", record?.inputs?.map((each) => `${each.name} at ${each.path}`).join(", ")],
    ["Submitted by", record?.submitted_by],
    [
      "Volumes",
      record?.volumes.map((each) => `${each.name} in version ${each.version}`).join(", "),
    ],
    ["Changes", record?.changes.flatMap((each) => each.what).join("; ")],
    ["Kept", record?.is_kept ? "until its owner lets it expire" : ""],
  ]} /><h2>Command</h2><pre class="text whole">${commandLine(job.command)}</pre>`;
}

/** @param {{job: api.JobDetails}} props */
function Attempts({ job }) {
  const whole = job.id.split("_")[0];
  const ran = (/** @type {Attempt} */ each) =>
    ((each.ended_at_us ?? Date.now() * 1e3) - each.started_at_us) / 1e6;
  const columns = [
    ...(job.array
      ? [
          {
            name: "Task",
            by: (/** @type {Attempt} */ each) => each.index,
            of: (/** @type {Attempt} */ each) =>
              html`<a href=${`/jobs/${whole}_${each.index}`}>task ${each.index}</a>`,
          },
        ]
      : []),
    { name: "Attempt", right: true, of: (/** @type {Attempt} */ each) => each.number },
    ...(job.nodes
      ? [
          {
            name: "Rank",
            right: true,
            by: (/** @type {Attempt} */ each) => each.rank,
            of: (/** @type {Attempt} */ each) => each.rank,
          },
        ]
      : []),
    ...(job.gpu.length
      ? [
          {
            name: "GPUs",
            right: true,
            of: (/** @type {Attempt} */ each) =>
              html`<span title=${each.gpus.join("\n")}>${each.gpus.length}</span>`,
          },
        ]
      : []),
    {
      name: "Outcome",
      by: (/** @type {Attempt} */ each) => each.outcome,
      of: (/** @type {Attempt} */ each) =>
        html`<${State} state=${each.waits_until_us ? "unreachable" : each.outcome.replaceAll("_", "-")} />`,
    },
    {
      name: "Why",
      grow: true,
      of: (/** @type {Attempt} */ each) =>
        html`<span title=${each.reason || progressOf(each.progress)}>${each.reason || progressOf(each.progress)}</span>`,
    },
    {
      name: "Host",
      wide: true,
      by: (/** @type {Attempt} */ each) => each.host,
      of: (/** @type {Attempt} */ each) =>
        html`<a href=${`/hosts/${each.host_id}`}>${each.host}</a>`,
    },
    {
      name: "Started",
      wide: true,
      by: (/** @type {Attempt} */ each) => each.started_at_us,
      of: (/** @type {Attempt} */ each) => moment(each.started_at_us).slice(5, 19),
    },
    { name: "Ran", right: true, by: ran, of: (/** @type {Attempt} */ each) => span(ran(each)) },
    {
      name: "CPU time",
      wide: true,
      right: true,
      by: (/** @type {Attempt} */ each) => each.cpu_s,
      of: (/** @type {Attempt} */ each) =>
        !each.cpu_s ? "–" : each.cpu_s < 60 ? `${digits(each.cpu_s)} s` : span(each.cpu_s),
    },
    {
      name: "Memory",
      wide: true,
      right: true,
      by: (/** @type {Attempt} */ each) => each.peak_bytes,
      of: (/** @type {Attempt} */ each) => bytes(each.peak_bytes || null),
    },
  ];
  if (!job.attempts.length) return html`<${Empty} title="It has not started" />`;
  const begun = (job.tasks.running ?? 0) + (job.tasks.succeeded ?? 0) + (job.tasks.failed ?? 0);
  return html`${begun > job.attempts.length ? html`<p class="muted">Those that run or had trouble, and the first others. The page of a task has all of its own.</p>` : null}
    <${Table} rows=${job.attempts} columns=${columns} name="attempts" id=${(/** @type {Attempt} */ each) => each.container_id} />`;
}

/** The first indexes of "0-3,7,10-20:5". @param {string} text @param {number} most */
export function indexes(text, most) {
  const found = [];
  for (const part of text.split(",")) {
    const [first, last = first, step = 1] = part.split(/[-:]/).map(Number);
    for (let index = first; index <= last && found.length < most; index += step) found.push(index);
  }
  return found;
}

/** @param {{job: api.JobDetails}} props */
const Tasks = ({ job }) =>
  /** @type {string[][]} */ (job.task_states).map(
    ([state, text]) => html`<section key=${state}>
  <h2><${State} state=${state} /> <span class="muted">${count(job.tasks[state] ?? 0, "task")}</span></h2>
  <p class="tasks">${indexes(text, TASK_LINKS_MAX).map((index) => html`<a href=${`/jobs/${job.id}_${index}`} aria-label=${`task ${index}`}>${index}</a>`)}</p>
  ${job.tasks[state] > TASK_LINKS_MAX ? html`<p class="muted whole">These are the first ${TASK_LINKS_MAX} of ${text}.</p>` : null}
</section>`,
  );

/** @param {{job: api.JobDetails}} props */
function Files({ job }) {
  const refused = notOpen(job);
  const shown = useResource(
    lacks(job, "read") ? null : `/jobs/${job.id}/files?limit=${FILES_MAX}`,
    job.ended_at_us ? "state" : "metrics",
  );
  if (lacks(job, "read")) return html`<p class="muted">Reading files: ${lacks(job, "read")}.</p>`;
  const content = (/** @type {string} */ path) =>
    `/jobs/${job.id}/files/content?path=${encodeURIComponent(path)}`;
  /** @type {import("../lib/table.js").Column<api.JobFile>[]} */
  const columns = [
    {
      name: "File",
      grow: true,
      by: (file) => file.path,
      of: (file) =>
        file.type !== "file"
          ? `${file.path} → ${file.target}`
          : refused
            ? file.path
            : html`<button class="link-like" title=${file.path} onClick=${() => setQuery({ file: file.path })}>${file.path}</button>`,
    },
    {
      name: "Size",
      right: true,
      by: (file) => file.size_bytes,
      of: (file) => (file.type === "file" ? bytes(file.size_bytes) : "–"),
    },
    {
      name: "Changed",
      wide: true,
      right: true,
      by: (file) => file.mtime_ns,
      of: (file) => html`<${Ago} at=${file.mtime_ns / 1000} />`,
    },
    {
      name: "Download",
      silent: true,
      right: true,
      of: (file) =>
        file.type === "file" && !refused
          ? html`<a download=${file.path.split("/").at(-1)} href=${`/api/v1${content(file.path)}`} aria-label=${`Download ${file.path}`}>Download</a>`
          : "",
    },
  ];
  const [open, data] = [query("file"), shown.data];
  const empty = data?.purged
    ? html`<${Empty} title="No files are left" />`
    : html`<${Empty} title=${job.ended_at_us ? "It has left no files" : "No files are saved yet"}>What a job writes to its working directory, its home and <code>$HOSTD_OUTPUT</code> is kept, now and then while it runs, and when it ends.<//>`;
  return html`${refused ? html`<p class="muted">Reading files: ${refused}.</p>` : open ? html`<${Preview} name=${open} revision=${revisionOf(data?.items, open)} path=${content(open)} close=${() => setQuery({ file: null })} />` : null}
    ${data?.total > data?.items.length ? html`<p class="muted">The first ${digits(data.items.length)} of ${digits(data.total)} are listed; the command below brings all.</p>` : null}
    ${job.ended_at_us && data?.total ? html`<${PurgeFiles} job=${job} />` : null}
    ${data?.purged ? html`<p class="muted whole">Note: ${data.purged}.</p>` : null}
    ${data?.unsaved ? html`<p class="muted">This list is incomplete: ${data.unsaved}.</p>` : null}
    ${data?.saved_at_us && !job.ended_at_us ? html`<p class="muted">As they were saved <${Ago} at=${data.saved_at_us} />.</p>` : null}
    <${List} resource=${shown} columns=${columns} name="files" empty=${empty} rows=${(/** @type {api.Page<api.JobFile>} */ { items }) => items.filter((/** @type {api.JobFile} */ file) => file.type !== "directory").map((/** @type {api.JobFile} */ file) => ({ ...file, id: file.path }))} />`;
}
