// What the queue and a job's page both say of a job, and what can be done to it.
import { html, useEffect, useState } from "../vendor/preact.js";
import { lacks } from "./access.js";
import { Action } from "./action.js";
import { bytes, count, duration } from "./fmt.js";
import { whose } from "./owners.js";
import { go } from "./router.js";
import { toast } from "./toast.js";

export { commandLine } from "./fmt.js";

/** Whether a call, or the app of one, is a job: its function's id has the same digits. @param {string} id @param {string} [functionId] */
export const isJob = (id, functionId = "") => id.split("_")[0].slice(2) === functionId.slice(2);

/** The id by which an app is shared, which is that of its job if it has one. @param {string} appId @param {string} [functionId] */
export const sharedId = (appId, functionId) => (isJob(appId, functionId) ? `fc${appId.slice(2)}` : appId);

/** @param {any} call */
export const pageOfCall = (call) => `/${isJob(call.id, call.function_id) ? "jobs" : "calls"}/${call.id}`;

/** Leaves a page for that of a job, once it is known to be one. @param {string | false | undefined} id */
export const useJobPage = (id) => useEffect(() => void (id && go(`/jobs/${id}`, { replace: true })), [id]);

/** Its state for people: one that runs and does nothing is stalled. @param {any} job */
export const stateOfJob = (job) => (job.stalled_s ? "stalled" : job.schedule && !job.ended_at_us ? "scheduled" : job.state);

/** Shows what the answer to a change has to say. @param {any} job */
export const tellNotes = (job) => job.notes?.forEach((/** @type {string} */ note) => toast(note));

/** "2 GPUs", "1 × H100 or 2 × A100", of all nodes of a gang together; empty: none. @param {any} job */
export const gpusOf = (job) => job.gpu.map((/** @type {string} */ wish) => {
  const [kind, number = "1", mib] = wish.split(/[:@]/);
  const all = Number(number) * (job.nodes ?? 1);
  return (mib ? `${bytes(Number(mib) * 2 ** 20)} of ` : "") + (kind.toUpperCase() === "ANY" ? count(all, "GPU") : `${all} × ${kind}`);
}).join(" or ");

/** @param {any} job */
export const coresOf = (job) => [job.nodes > 1 && gpusOf({ gpu: job.gpu }), `${job.cpu} ${job.cpu === 1 ? "core" : "cores"}`, job.memory_mib && bytes(job.memory_mib * 2 ** 20)].filter(Boolean).join(", ") + (job.nodes > 1 ? ` on each of ${job.nodes} nodes` : "");

/** Whole seconds, and without a last unit that is zero. @param {number} seconds */
export const span = (seconds) => (seconds < 60 ? `${Math.max(0, Math.round(seconds))} s` : duration(Math.round(seconds) * 1e6).replace(/ 0 \w+$/, ""));

/** When it is expected to start, to the minute; empty: nothing can be told. @param {any} start */
export function startOf(start) {
  if (!start) return "";
  const minutes = (/** @type {number} */ us, /** @type {(value: number) => number} */ round) => Math.max(0, round((us / 1e3 - Date.now()) / 60_000)) * 60;
  const [first, last] = [minutes(start.earliest_us, Math.floor), start.latest_us && minutes(start.latest_us, Math.ceil)];
  if (start.latest_us == null) return first ? `in ${span(first)} or later` : "";
  return first && first !== last ? `in ${span(first)} to ${span(last)}` : `within ${span(last || 60)}`;
}

/** "2 running, 98 queued" of an array. @param {any} job */
export const tasksOf = (job) => Object.entries(job.tasks).filter(([, number]) => number).map(([state, number]) => `${number} ${state}`).join(", ");

/** @param {{job: any}} props */
export function JobActions({ job }) {
  const [priority, setPriority] = useState(String(job.priority));
  const isTask = job.id.includes("_");
  const thing = whose(job.owner, isTask ? `task ${job.id.split("_")[1]} of ${job.name}` : `job ${job.name}`);
  const action = (/** @type {string} */ verb) => ({ key: verb, path: `/jobs/${job.id}/${verb}`, command: `hostctl job ${verb} ${job.id}`, disabled: lacks(job, "change") });
  const has = (/** @type {string} */ state) => !isTask && (job.state === state || job.tasks[state] > 0);
  if (job.schedule) {
    return job.ended_at_us ? null : html`<${Action} text="Run now" path=${`/schedules/${job.id}/run`} disabled=${lacks(job, "change")} done=${`A run of ${job.name} is due`} />
      <${Action} text="Cancel" danger ...${action("cancel")} what=${`End the schedule of ${thing}?`} done=${`The schedule of ${job.name} has ended`} consequence="No further run is queued." />`;
  }
  if (job.ended_at_us) {
    return job.array && !isTask && job.state === "succeeded" ? null : html`<${Action} text="Rerun" ...${action("rerun")} what=${`Run ${thing} again?`} done=${`${job.name} is queued`} after=${tellNotes}
      consequence=${job.array && !isTask ? "The tasks that did not succeed run again, with the files that they have written." : "It keeps its id, and begins with the files that it has written."} />`;
  }
  return html`${has("held") ? html`<${Action} text="Release" ...${action("release")} what=${`Release ${thing}?`} done=${`${job.name} is queued`} consequence="It starts when its turn comes." />`
    : has("queued") ? html`<${Action} text="Hold" ...${action("hold")} what=${`Hold ${thing}?`} done=${`${job.name} is held`} consequence="Nothing of it starts until it is released. What runs goes on." />` : null}
    ${has("held") || has("queued") ? html`<${Action} text="Priority" ...${action("priority")} what=${`Change the priority of ${thing}?`} body=${() => ({ priority: Number(priority) })} done=${`${job.name} has priority ${priority}`}
      command=${`hostctl job priority ${job.id} ${priority}`} consequence="Higher goes first among its owner's jobs. It never passes those of another user.">
      <label>Priority <input type="number" required min="-1000000" max="1000000" value=${priority} onInput=${(/** @type {any} */ e) => setPriority(e.target.value)} /></label>
    <//>` : null}
    <${Action} text="Cancel" danger ...${action("cancel")} what=${`Cancel ${thing}?`} after=${(/** @type {any} */ now) => toast(`${job.name} is ${now.state === "running" ? "being stopped" : "cancelled"}`)}
      consequence=${job.state === "running" ? "What runs gets a signal and its grace to end. The files that it has written are kept." : "It leaves the queue."} />`;
}
