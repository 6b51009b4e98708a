// What the queue and a job's page both say of a job, and what can be done to it.
import { html, useEffect } from "../vendor/preact.js";
import { lacks } from "./access.js";
import { Action } from "./action.js";
import { bytes, count, duration } from "./fmt.js";
import { Field } from "./form.js";
import { whose } from "./owners.js";
import { go } from "./router.js";
import { toast } from "./toast.js";

export { commandLine } from "./fmt.js";

/** @typedef {import("./form.js").Form} Form */

/**
 * Return whether a call, or the app of one, is a job. Then its function's id has the same digits.
 * @param {string} id @param {string} [functionId]
 */
export const isJob = (id, functionId = "") => id.split("_")[0].slice(2) === functionId.slice(2);

/**
 * Return the id by which an app is shared, which is that of its job if it has one.
 * @param {string} appId @param {string} [functionId]
 */
export const sharedId = (appId, functionId) =>
  isJob(appId, functionId) ? `fc${appId.slice(2)}` : appId;

/** @param {{id: string, function_id?: string}} call */
export const pageOfCall = (call) =>
  `/${isJob(call.id, call.function_id) ? "jobs" : "calls"}/${call.id}`;

/** Leave a page for that of a job, once it is known to be one. @param {string | false} [id] */
export const useJobPage = (id) =>
  useEffect(() => void (id && go(`/jobs/${id}`, { replace: true })), [id]);

/**
 * Return its state for people: one that runs and does nothing is stalled.
 * @param {api.JobInfo} job
 */
export function stateOfJob(job) {
  if (job.stalled_s) return "stalled";
  return job.schedule && !job.ended_at_us ? "scheduled" : job.state;
}

/** Return how a question names a job or a task. @param {api.JobInfo} job */
export function titleOfJob({ id, name, owner }) {
  const [, task] = id.split("_");
  return whose(owner, task ? `task ${task} of ${name}` : `job ${name}`);
}

/**
 * Return "2 GPUs" or "1 × H100 or 2 × A100", for all nodes of a gang together.
 * @param {{gpu: string[], nodes?: number | null}} job
 */
export function gpusOf(job) {
  const texts = job.gpu.map((wish) => {
    const [kind, number = "1", mib] = wish.split(/[:@]/);
    const all = Number(number) * (job.nodes ?? 1);
    const part = mib ? `${bytes(Number(mib) * 2 ** 20)} of ` : "";
    return part + (kind.toUpperCase() === "ANY" ? count(all, "GPU") : `${all} × ${kind}`);
  });
  return texts.join(" or ");
}

/** @param {api.JobInfo} job */
export function coresOf({ nodes, gpu, cpu, memory_mib: mib }) {
  const isGang = (nodes ?? 1) > 1;
  const cores = `${cpu} ${cpu === 1 ? "core" : "cores"}`;
  const parts = [isGang && gpusOf({ gpu }), cores, mib && bytes(mib * 2 ** 20)];
  return parts.filter(Boolean).join(", ") + (isGang ? ` on each of ${nodes} nodes` : "");
}

/** Return whole seconds, without a last unit that is zero. @param {number} seconds */
export const span = (seconds) =>
  seconds < 60
    ? `${Math.max(0, Math.round(seconds))} s`
    : duration(Math.round(seconds) * 1e6).replace(/ 0 \w+$/, "");

/** Say when it is expected to start, to the minute. @param {api.StartRange | null} [start] */
export function startOf(start) {
  if (!start) return "";
  /** @param {number} us @param {(value: number) => number} round */
  const secondsUntil = (us, round) => Math.max(0, round((us / 1e3 - Date.now()) / 60_000)) * 60;
  const first = secondsUntil(start.earliest_us, Math.floor);
  if (start.latest_us == null) return first ? `in ${span(first)} or later` : "";
  const last = secondsUntil(start.latest_us, Math.ceil);
  if (first && first !== last) return `in ${span(first)} to ${span(last)}`;
  return `within ${span(last || 60)}`;
}

/** Say what will stop a running job, and when. @param {api.JobInfo} job */
export function endOf({ left_s: leftS, drain_left_s: drainLeftS }) {
  if (drainLeftS != null) return `a drain stops it in ${span(drainLeftS)}`;
  return leftS == null ? "" : `limit in ${span(leftS)}`;
}

/** Return "2 running, 98 queued" for an array. @param {api.JobInfo} job */
export const tasksOf = (job) =>
  Object.entries(job.tasks)
    .filter(([, number]) => number)
    .map(([state, number]) => `${number} ${state}`)
    .join(", ");

/** Return what all actions on a job have. @param {api.JobInfo} job @param {string} verb */
const action = (job, verb) => ({
  key: verb,
  path: `/jobs/${job.id}/${verb}`,
  command: `hostctl job ${verb} ${job.id}`,
  disabled: lacks(job, "change"),
});

/** @param {api.JobInfo} job */
const scheduleActions = (job) => html`
  <${Action} text="Run now" path=${`/schedules/${job.id}/run`} disabled=${lacks(job, "change")}
    done=${`A run of ${job.name} is due`} />
  <${Action} text="End schedule" danger ...${action(job, "cancel")}
    what=${`End the schedule of ${titleOfJob(job)}?`} consequence="No further run is queued."
    done=${`The schedule of ${job.name} has ended`} />`;

/** @param {api.JobInfo} job */
function rerun(job) {
  const isArray = job.array && !job.id.includes("_");
  if (isArray && job.state === "succeeded") return null;
  const consequence = isArray
    ? "The tasks that did not succeed run again, with the files that they have written."
    : "It keeps its id, and begins with the files that it has written.";
  return html`<${Action} text="Rerun" ...${action(job, "rerun")} seen=${job.ended_at_us}
    what=${`Run ${titleOfJob(job)} again?`} consequence=${consequence}
    done=${`${job.name} is queued`} />`;
}

/** @param {api.JobInfo} job */
const release = (job) => html`<${Action} text="Release" ...${action(job, "release")}
  what=${`Release ${titleOfJob(job)}?`} consequence="It starts when its turn comes."
  done=${`${job.name} is queued`} />`;

/** @param {api.JobInfo} job */
const hold = (job) => html`<${Action} text="Hold" ...${action(job, "hold")}
  what=${`Hold ${titleOfJob(job)}?`} done=${`${job.name} is held`}
  consequence="Nothing of it starts until it is released. What runs goes on." />`;

/** @param {api.JobInfo} job */
const prioritise = (job) => html`<${Action} text="Priority" ...${action(job, "priority")}
  what=${`Change the priority of ${titleOfJob(job)}?`}
  fields=${{ priority: String(job.priority) }} needsChange
  body=${(/** @type {Form} */ { values }) => ({ priority: Number(values.priority) })}
  done=${(/** @type {Form} */ { values }) => `${job.name} has priority ${values.priority}`}
  command=${(/** @type {Form} */ { values }) => `hostctl job priority ${job.id} ${values.priority}`}
  consequence="Higher goes first among its owner's jobs. It never passes those of another user.">
  <${Field} name="priority" label="Priority" type="number" required min="-1000000" max="1000000" />
<//>`;

/** @param {api.JobInfo} job */
function cancel(job) {
  const runs = job.state === "running";
  const consequence = runs
    ? "What runs gets a signal and its grace to end. The files that it has written are kept."
    : "It leaves the queue.";
  /** @param {api.JobInfo} now */
  const tell = (now) =>
    toast(`${job.name} is ${now.state === "running" ? "being stopped" : "cancelled"}`);
  return html`<${Action} text=${job.id.includes("_") ? "Cancel task" : "Cancel job"} danger
    ...${action(job, "cancel")} what=${`Cancel ${titleOfJob(job)}?`} seen=${runs}
    consequence=${consequence} after=${tell} />`;
}

/** @param {{job: api.JobInfo}} props */
export function JobActions({ job }) {
  if (job.schedule) return job.ended_at_us ? null : scheduleActions(job);
  if (job.ended_at_us) return rerun(job);
  /** @param {string} state */
  const has = (state) => !job.id.includes("_") && (job.state === state || job.tasks[state] > 0);
  const holding = has("held") ? release(job) : has("queued") && hold(job);
  return html`${holding}${holding && prioritise(job)}${cancel(job)}`;
}
