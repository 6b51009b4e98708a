// The button that opens TensorBoard with the curves of a job, as `hostctl tensorboard` does.
import { html } from "../vendor/preact.js";
import { lacks } from "./access.js";
import { change, request } from "./api.js";
import { buildImage, PLAIN_DEBIAN } from "./image_choice.js";
import { linkTo, OpenTool } from "./workspaces.js";

const WORKSPACE = "tensorboard";
const IDLE_S = 3_600;

/** Choose the job, create the workspace if necessary, and return a link. @param {string} id */
async function prepare(id) {
  await change("PUT", "/tensorboard", { jobs: [id] });
  /** @type {api.Page<api.WorkspaceInfo>} */
  const { items } = await request("GET", "/workspaces");
  if (!items.some((each) => each.name === WORKSPACE)) {
    const imageId = await buildImage(PLAIN_DEBIAN, { kind: "workspace" });
    await change("POST", "/workspaces", { name: WORKSPACE, image_id: imageId, idle_s: IDLE_S });
  }
  return linkTo(WORKSPACE, "tensorboard");
}

/** @param {{job: api.JobDetails}} props */
export const TensorBoard = ({ job }) => html`<${OpenTool} name="TensorBoard"
  command=${`hostctl tensorboard ${job.id}`} refused=${lacks(job, "read")}
  link=${() => prepare(job.id)} />`;
