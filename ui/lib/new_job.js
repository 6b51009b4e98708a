// The form that queues a command as a job.
import { html } from "../vendor/preact.js";
import { Action } from "./action.js";
import { useAttachments } from "./attachments.js";
import { commandLine } from "./fmt.js";
import { Field, NAME, parsed } from "./form.js";
import { PLAIN_DEBIAN, useImageChoice } from "./image_choice.js";
import { variableOptions } from "./job_change.js";
import { SizeField, sizeOptions, sizesOf } from "./size_fields.js";

const EXAMPLE = 'echo "hello from $(hostname)" | tee hello.txt';

export function NewJob() {
  const image = useImageChoice("Debian with Python", PLAIN_DEBIAN);
  const attached = useAttachments();

  /** @param {import("./action.js").Attempt} attempt */
  async function submit(attempt) {
    const { form, key, send } = attempt;
    const { name, gpus } = form.values;
    const gpu = Number(gpus) ? [`ANY:${Number(gpus)}`] : [];
    const program = await parsed("command", form, "command");
    const variables = form.values.env?.trim() ? await parsed("variables", form, "env") : null;
    program.env = { ...variables?.env, ...program.env };
    const wanted = { name, gpu, ...program, ...sizesOf(form), ...attached.wanted(form) };
    const imageId = await image.idOf(attempt, { gpu });
    // With an id of its own, even another leader knows a repeated submission.
    return send("POST", "/jobs", { id: `fc-${key}`, image_id: imageId, ...wanted });
  }

  /** @param {import("./form.js").Form} form */
  function command(form) {
    const { values } = form;
    const words = ["--name", values.name, ...attached.words(form), ...sizeOptions(form)];
    words.push(...variableOptions(values.env));
    if (values.image) words.push("--image", values.image);
    if (Number(values.gpus)) words.push("--gpus", values.gpus);
    return `hostctl submit --no-files ${commandLine([...words, "--", values.command])}`;
  }

  return html`<${Action} text="New job" what="New job" run=${submit} command=${command}
    fields=${{ name: "hello", command: EXAMPLE, gpus: "0" }} done="The job is queued"
    opens=${(/** @type {api.JobDetails} */ job) => `/jobs/${job.id}`}
    consequence="To send your own code along, submit from a workspace or from your laptop.">
    <${Field} name="name" label="Name" required maxlength="64" ...${NAME} />
    <${Field} name="command" label="Command" class="mono" required rows="3" />
    <${Field} name="env" label="Variables" class="mono" rows="1" placeholder="NAME=VALUE" />
    ${image.field}
    <div class="pairs">
      <${Field} name="gpus" label="GPUs" api="gpu" type="number" required min="0" max="64" />
      <${SizeField} name="cpu" /><${SizeField} name="memory" /><${SizeField} name="hours" />
    </div>
    ${attached.fields}
  <//>`;
}
