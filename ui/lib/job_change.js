// The form that changes a job: one that has ended is queued again, and of one that runs only the limits can change.
import { html, useState } from "../vendor/preact.js";
import { allows, lacks } from "./access.js";
import { Action } from "./action.js";
import { commandLine } from "./fmt.js";
import { tellNotes } from "./jobs.js";
import { whose } from "./owners.js";

/** Splits a line as a shell does; the inverse of commandLine. What only a shell can do is refused. @param {string} line */
export function wordsOf(line) {
  const words = [];
  let word = null;
  for (const [all, single, double, escaped, space] of line.matchAll(/'([^']*)'|"((?:[^"\\]|\\.)*)"|\\(.)|(\s+)|./gs)) {
    if (all === "'" || all === '"') throw new Error("A quotation in the command has no end");
    if (/^[|&;<>$`]$/.test(all)) throw new Error(`No shell reads the ${all} in the command; write sh -c '…' around it`);
    if (!space) word = (word ?? "") + (single ?? double?.replace(/\\(["\\$`])/g, "$1") ?? escaped ?? all);
    else if (word != null) (words.push(word), (word = null));
  }
  if (word != null) words.push(word);
  if (/^\w+=/.test(words[0] ?? "")) throw new Error(`${words[0]} belongs under Variables`);
  return words;
}

/** @param {string} text */
function variablesOf(text) {
  return Object.fromEntries(text.split("\n").filter((line) => line.trim()).map((line) => {
    const [, name, value] = /^\s*([^=]+)=(.*)$/.exec(line) ?? [];
    if (!name) throw new Error("Write each variable as NAME=VALUE, on a line of its own");
    return [name.trim(), value];
  }));
}

/** @param {number} value */
const short = (value) => String(Number(value.toPrecision(4)));

/** The job's options as the fields show them. @param {any} job @returns {Record<string, string>} */
function fieldsOf(job) {
  const [kind, number] = job.gpu[0]?.split(/[:@]/) ?? ["ANY", "0"];
  return {
    command: commandLine(job.command), gpus: number, kind: kind === "ANY" ? "" : kind, cpu: String(job.cpu), memory: job.memory_mib ? short(job.memory_mib / 1024) : "",
    nodes: String(job.nodes ?? ""), hours: short(job.time_s / 3600), retries: String(job.retries), env: "",
  };
}

/** Returns the JobUpdate for the fields that were edited. @param {any} job @param {Record<string, string>} edits */
function updateOf(job, edits) {
  const { command, gpus, kind, cpu, memory, nodes, hours, retries, env } = { ...fieldsOf(job), ...edits };
  const shared = job.gpu[0]?.match(/@\d+$/)?.[0] ?? "";
  const gpu = () => ({ gpu: Number(gpus) ? [`${kind.trim().toUpperCase() || "ANY"}:${Number(gpus)}${shared}`] : [] });
  const parts = /** @type {Record<string, () => object>} */ ({
    command: () => ({ command: wordsOf(command) }), gpus: gpu, kind: gpu, cpu: () => ({ cpu: Number(cpu) }), memory: () => ({ memory_mib: memory ? Math.round(Number(memory) * 1024) : null }),
    nodes: () => ({ nodes: Number(nodes) }), hours: () => ({ time_s: Math.round(Number(hours) * 3600) }), retries: () => ({ retries: Number(retries) }), env: () => ({ env: variablesOf(env) }),
  });
  if (!job.ended_at_us && !Object.keys(edits).length) throw new Error("Nothing was changed");
  return Object.assign({ rerun: !!job.ended_at_us }, ...Object.keys(edits).map((key) => parts[key]()));
}

/** Returns the hostctl command that makes the same change. @param {any} job @param {Record<string, string>} edits */
function commandOf(job, edits) {
  const { command, gpus, kind, cpu, memory, nodes, hours, retries, env } = { ...fieldsOf(job), ...edits };
  const gpu = ["--gpus", kind.trim() && Number(gpus) ? `${kind.trim()}:${gpus}` : gpus];
  const flags = /** @type {Record<string, string[]>} */ ({
    command: ["--command", command], gpus: gpu, kind: "gpus" in edits ? [] : gpu, cpu: ["--cpu", cpu], memory: memory ? ["--memory", `${memory}G`] : [], nodes: ["--nodes", nodes],
    hours: ["--time", `${hours}h`], retries: ["--retries", retries], env: env.split("\n").filter((line) => line.trim()).flatMap((line) => ["--env", line.trim()]),
  });
  return commandLine(["hostctl", "job", job.ended_at_us ? "rerun" : "update", job.id, ...Object.keys(edits).flatMap((key) => flags[key])]);
}

/** @param {{job: any}} props job: its details */
export function ChangeJob({ job }) {
  const [edits, setEdits] = useState(/** @type {Record<string, string>} */ ({}));
  const [hasEnded, runs, isTask] = [!!job.ended_at_us, job.state === "running", job.id.includes("_")];
  const shown = { ...fieldsOf(job), ...edits };
  const bound = (/** @type {string} */ key) => ({ value: shown[key], onInput: (/** @type {any} */ e) => setEdits({ ...edits, [key]: e.target.value }) });
  const number = (/** @type {string} */ label, /** @type {string} */ key, /** @type {object} */ more) => html`<label>${label} <input type="number" required min="0" step="any" ...${more} ...${bound(key)} /></label>`;
  const hasCode = !runs && allows(job, "own");
  const scope = isTask ? " Only this task gets the changes." : job.array ? " All tasks of the array get the changes." : "";
  const thing = isTask ? `task ${job.id.split("_")[1]} of ${job.name}` : `job ${job.name}`;
  const consequence = runs ? "While it runs, only these can change."
    : !hasEnded ? "It keeps its id and goes on waiting."
    : "It keeps its id, and begins with the files that it has written.";
  return html`<${Action} text=${hasEnded ? "Change and resubmit" : "Change"} what=${`Change ${whose(job.owner, thing)}`} consequence=${consequence + scope} disabled=${lacks(job, "change")}
    path=${`/jobs/${job.id}/update`} body=${() => updateOf(job, edits)} done=${`${job.name} is ${hasEnded ? "queued" : "changed"}`} after=${(/** @type {any} */ reply) => (setEdits({}), tellNotes(reply))}
    command=${commandOf(job, edits)}>
    ${!hasCode ? null : html`<label>Command <textarea class="mono" required rows="2" spellcheck=${false} ...${bound("command")}></textarea></label>`}
    <div style=${{ display: "grid", gridTemplateColumns: "1fr 1fr", columnGap: "14px" }}>
      ${runs ? null : html`${number(job.nodes ? "GPUs of each node" : "GPUs", "gpus", { max: 99, step: 1 })}<label>GPU type <input placeholder="any" ...${bound("kind")} /></label>
        ${number("Cores", "cpu", { min: 0.001 })}${number("Memory in GiB", "memory", { required: !!job.memory_mib, placeholder: "default" })}${job.nodes ? number("Nodes", "nodes", { min: 1, step: 1 }) : null}`}
      ${number("Time limit in hours", "hours", {})}${number("Retries", "retries", { max: 100, step: 1 })}
    </div>
    ${!hasCode ? null : html`<label>Variables to set <textarea class="mono" rows="1" placeholder="NAME=VALUE" spellcheck=${false} ...${bound("env")}></textarea></label>`}
  <//>`;
}

/** Deletes the files of an ended job or task. @param {{job: any}} props job: its details */
export function PurgeFiles({ job }) {
  const thing = job.id.includes("_") ? `task ${job.id.split("_")[1]} of ${job.name}` : `job ${job.name}`;
  return html`<div class="toolbar"><${Action} text="Delete files" danger what=${`Delete the files of ${whose(job.owner, thing)}?`} disabled=${lacks(job, "own")}
    consequence="Its numbers and its log stay. The files cannot be brought back." path=${`/jobs/${job.id}/purge-files`} after=${tellNotes} command=${`hostctl job purge --files ${job.id}`} /></div>`;
}
