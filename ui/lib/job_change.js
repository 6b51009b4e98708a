// The form that changes a job. One that has ended is queued again, and of one that runs only the
// limits can change.
import { html } from "../vendor/preact.js";
import { allows, lacks } from "./access.js";
import { Action } from "./action.js";
import { commandLine } from "./fmt.js";
import { Field, parsed } from "./form.js";
import { titleOfJob } from "./jobs.js";
import { SizeField, sizeOptions, sizesOf } from "./size_fields.js";

/** @typedef {import("./form.js").Form} Form */

/** @param {number} value */
const short = (value) => String(Number(value.toPrecision(6)));

/**
 * Return a command as it was typed, without the shell that hostd has added.
 * @param {string[]} words
 */
function lineOf(words) {
  const shell = words.slice(0, -1).join(" ");
  const isLine = shell === "sh -c" || shell === "sh -o pipefail -c";
  const line = words.at(-1) ?? "";
  // Whether a pipeline fails with any of its stages must not change by editing it.
  const isPiped = line.replaceAll("||", "").includes("|");
  return isLine && isPiped === shell.includes("pipefail") ? line : commandLine(words);
}

/** Return the job's options as the fields show them. @param {api.JobDetails} job */
function fieldsOf(job) {
  const [kind, gpus] = job.gpu[0]?.split(/[:@]/) ?? ["ANY", "0"];
  return {
    command: lineOf(job.command),
    gpus,
    kind: kind === "ANY" ? "" : kind,
    cpu: String(job.cpu),
    memory: job.memory_mib ? short(job.memory_mib / 1024) : "",
    nodes: String(job.nodes ?? ""),
    hours: short(job.time_s / 3600),
    retries: String(job.retries),
  };
}

/** @param {Form} form */
const changesGpus = ({ changed }) => changed.includes("gpus") || changed.includes("kind");

/** @param {Form} form */
const changedCounts = ({ changed }) => ["nodes", "retries"].filter((e) => changed.includes(e));

/**
 * Return the JobUpdate for the fields that were changed.
 * @param {api.JobDetails} job
 * @param {Form} form
 */
async function updateOf(job, form) {
  const { values, changed } = form;
  /** @type {Record<string, unknown>} */
  const update = { rerun: !!job.ended_at_us, ...sizesOf(form) };
  for (const name of changedCounts(form)) update[name] = Number(values[name]);
  if (changesGpus(form)) {
    const memory = job.gpu[0]?.match(/@\d+$/)?.[0] ?? "";
    const kind = values.kind.trim().toUpperCase() || "ANY";
    update.gpu = Number(values.gpus) ? [`${kind}:${Number(values.gpus)}${memory}`] : [];
  }
  const program = changed.includes("command") ? await parsed("command", form, "command") : null;
  const variables = values.env?.trim() ? await parsed("variables", form, "env") : null;
  const env = { ...variables?.env, ...program?.env };
  if (program) update.command = program.command;
  if (Object.keys(env).length) update.env = env;
  return update;
}

/**
 * Return the hostctl command that makes the same change.
 * @param {api.JobDetails} job
 * @param {Form} form
 */
function commandOf(job, form) {
  const { values, changed } = form;
  const words = ["hostctl", "job", job.ended_at_us ? "rerun" : "update", job.id];
  words.push(...sizeOptions(form), ...changedCounts(form).flatMap((e) => [`--${e}`, values[e]]));
  if (changesGpus(form)) {
    const kind = Number(values.gpus) && values.kind.trim();
    words.push("--gpus", kind ? `${kind}:${values.gpus}` : values.gpus);
  }
  if (changed.includes("command")) {
    const isPlain = /^[\w@%+:,./ -]+$/.test(values.command);
    words.push("--command", isPlain ? values.command : commandLine(["sh", "-c", values.command]));
  }
  return commandLine([...words, ...variableOptions(values.env)]);
}

/**
 * Return the options that pass typed variables by their names. The values may be secrets, and the
 * shell has them more safely than its history.
 */
export function variableOptions(text = "") {
  return [...text.matchAll(/^(?:export +)?(\w+) *=/gm)].flatMap(([, name]) => ["--env", name]);
}

/** @param {api.JobDetails} job */
function consequenceOf(job) {
  const ofArray = job.array ? " All tasks of the array get the changes." : "";
  const scope = job.id.includes("_") ? " Only this task gets the changes." : ofArray;
  if (job.state === "running") return `While it runs, only these can change.${scope}`;
  if (!job.ended_at_us) return `It keeps its id and goes on waiting.${scope}`;
  return `It keeps its id, and begins with the files that it has written.${scope}`;
}

/** @param {{job: api.JobDetails}} props */
export function ChangeJob({ job }) {
  const hasEnded = !!job.ended_at_us;
  const runs = job.state === "running";
  const hasCode = !runs && allows(job, "own");
  const whole = { type: "number", required: true };
  const resources = html`
    <${Field} name="gpus" label=${job.nodes ? "GPUs of each node" : "GPUs"} min="0" max="99"
      ...${whole} />
    <${Field} name="kind" label="GPU type" api="gpu" placeholder="any" />
    <${SizeField} name="cpu" required />
    <${SizeField} name="memory" required=${!!job.memory_mib} />
    ${job.nodes && html`<${Field} name="nodes" label="Nodes" min="1" ...${whole} />`}`;
  return html`<${Action} text=${hasEnded ? "Change and resubmit" : "Change"}
    what=${`Change ${titleOfJob(job)}`} consequence=${consequenceOf(job)}
    disabled=${lacks(job, "change")} fields=${fieldsOf(job)} seen=${[runs, job.ended_at_us]}
    needsChange=${!hasEnded} path=${`/jobs/${job.id}/update`}
    body=${(/** @type {Form} */ form) => updateOf(job, form)}
    command=${(/** @type {Form} */ form) => commandOf(job, form)}
    done=${`${job.name} is ${hasEnded ? "queued" : "changed"}`}>
    ${hasCode && html`<${Field} name="command" label="Command" class="mono" required rows="2" />`}
    <div class="pairs">
      ${!runs && resources}
      <${SizeField} name="hours" required />
      <${Field} name="retries" label="Retries" min="0" max="100" ...${whole} />
    </div>
    ${
      hasCode &&
      html`<${Field} name="env" label="Variables to set" class="mono" rows="1"
      placeholder="NAME=VALUE" />`
    }
  <//>`;
}

/** Deletes the files of an ended job or task. @param {{job: api.JobDetails}} props */
export function PurgeFiles({ job }) {
  return html`<div class="toolbar"><${Action} text="Delete files" danger
    what=${`Delete the files of ${titleOfJob(job)}?`} disabled=${lacks(job, "own")}
    consequence="Its numbers and its log stay. The files cannot be brought back."
    seen=${job.ended_at_us} path=${`/jobs/${job.id}/purge-files`}
    command=${`hostctl job purge --files ${job.id}`} /></div>`;
}
