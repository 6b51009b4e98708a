// The form that creates a workspace and starts it.
import { html } from "../vendor/preact.js";
import { Action } from "./action.js";
import { change, toastError } from "./api.js";
import { useAttachments } from "./attachments.js";
import { commandLine } from "./fmt.js";
import { Field } from "./form.js";
import { DEVELOPER_DEBIAN, useImageChoice } from "./image_choice.js";
import { SizeField, sizeOptions, sizesOf } from "./size_fields.js";

const CONSEQUENCE =
  "It holds no GPU until a command or a notebook borrows one." +
  " The command line has more options, such as host directories.";

/** Nothing waits for this, since the list shows how it goes. @param {api.WorkspaceInfo} made */
const start = (made) => change("POST", `/workspaces/${made.id}/start`).catch(toastError);

export function NewWorkspace() {
  const image = useImageChoice("Debian with Python and developer tools", DEVELOPER_DEBIAN);
  const attached = useAttachments();

  /** @param {import("./action.js").Attempt} attempt */
  async function create(attempt) {
    const { form, send } = attempt;
    const { name, forJobs } = form.values;
    const wanted = { name, use_for_jobs: !!forJobs, ...sizesOf(form), ...attached.wanted(form) };
    const imageId = await image.idOf(attempt, { kind: "workspace" });
    return send("POST", "/workspaces", { image_id: imageId, ...wanted });
  }

  /** @param {import("./form.js").Form} form */
  function command(form) {
    const { values } = form;
    const words = [values.name || "NAME", ...sizeOptions(form), ...attached.words(form)];
    if (values.image) words.push("--image", values.image);
    if (values.forJobs) words.push("--use-for-jobs");
    return `hostctl workspace create ${commandLine(words)}`;
  }

  return html`<${Action} text="New workspace" what="New workspace" run=${create} after=${start}
    fields=${{ name: "", forJobs: "1" }} command=${command} consequence=${CONSEQUENCE}>
    <${Field} name="name" label="Name" required maxlength="40"
      pattern="[a-z0-9]([a-z0-9\\-]*[a-z0-9])?" title="Small letters, digits and inner hyphens" />
    ${image.field}
    <div class="pairs"><${SizeField} name="cpu" /><${SizeField} name="memory" /></div>
    ${attached.fields}
    <${Field} name="forJobs" type="checkbox"
      label="Jobs that are submitted in it get its packages and files" />
  <//>`;
}
