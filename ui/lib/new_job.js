// The form that queues a shell command as a job.
import { html, useState } from "../vendor/preact.js";
import { Action } from "./action.js";
import { request } from "./api.js";
import { useAttachments } from "./attachments.js";
import { commandLine } from "./fmt.js";
import { useForm } from "./form.js";
import { tellNotes } from "./jobs.js";
import { useResource } from "./live.js";
import { defaultImage, PLAIN_DEBIAN } from "./new_workspace.js";
import { go } from "./router.js";

const EXAMPLE = 'echo "hello from $(hostname)" | tee hello.txt';

export function NewJob() {
  /** @type {api.ImageInfo[]} */
  const images = useResource("/images", "state").data?.items ?? [];
  const names = images.flatMap((image) => image.names.slice(0, 1));
  const { values, field } = useForm({ name: "hello", command: EXAMPLE, image: "", gpus: "0" });
  const attached = useAttachments();
  const [isBuilding, setBuilding] = useState(false);
  const command = ["sh", "-c", values.command];
  const gpus = Number(values.gpus);

  async function submit() {
    const chosen = images.find((image) => image.names[0] === values.image);
    if (values.image && !chosen) throw new Error(`the image ${values.image} has been deleted`);
    setBuilding(!chosen);
    const gpu = gpus ? [`ANY:${gpus}`] : [];
    const build = () => defaultImage(PLAIN_DEBIAN, { gpu }).finally(() => setBuilding(false));
    const id = chosen?.id ?? (await build());
    const wanted = { name: values.name, image_id: id, command, gpu, ...attached.wanted };
    /** @type {api.JobDetails} */
    const job = await request("POST", "/jobs", wanted);
    tellNotes(job);
    go(`/jobs/${job.id}`);
  }

  const words = ["--name", values.name, ...attached.words];
  if (values.image) words.push("--image", values.image);
  if (gpus) words.push("--gpus", values.gpus);
  return html`<${Action} text="New job" what="New job" run=${submit}
    command=${`hostctl submit --no-files ${commandLine([...words, "--", ...command])}`}
    consequence="To send your own code along, submit from a workspace or from your laptop.">
    <label>Name <input required maxlength="64" ...${field("name")} /></label>
    <label>Command <textarea class="mono" required rows="3" ...${field("command")} /></label>
    <label>Image <select ...${field("image")}>
      <option value="">Debian with Python</option>
      ${names.map((name) => html`<option value=${name}>${name}</option>`)}
    </select></label>
    <label>GPUs <input type="number" required min="0" max="64" ...${field("gpus")} /></label>
    ${attached.fields}
    ${isBuilding && html`<p role="status">Preparing the image.</p>`}
  <//>`;
}
