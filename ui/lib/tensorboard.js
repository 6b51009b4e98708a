// The button that opens TensorBoard with the curves of a job. It does what `hostctl tensorboard` does.
import { html, useState } from "../vendor/preact.js";
import { lacks } from "./access.js";
import { request } from "./api.js";
import { useResource } from "./live.js";
import { defaultImage, PLAIN_DEBIAN } from "./new_workspace.js";
import { Secret } from "./page.js";
import { refusal } from "./session.js";
import { toast } from "./toast.js";

const WORKSPACE = "tensorboard";
const IDLE_S = 3_600;

/** Choose the job, create the person's workspace if necessary, and return a link into it. @param {string} id */
async function linkTo(id) {
  await request("PUT", "/tensorboard", { jobs: [id] });
  const { items } = await request("GET", "/workspaces");
  if (!items.some((/** @type {any} */ each) => each.name === WORKSPACE)) {
    await request("POST", "/workspaces", { name: WORKSPACE, image_id: await defaultImage(PLAIN_DEBIAN), idle_s: IDLE_S });
  }
  return (await request("POST", `/workspaces/${WORKSPACE}/links`, { tool: "tensorboard" })).url;
}

/** Where the lab has no address for workspaces, it shows the command. @param {{job: any}} props */
export function TensorBoard({ job }) {
  const access = useResource("/workspace-access").data;
  const [command, setCommand] = useState("");
  const refused = refusal("user") || lacks(job, "read");
  const open = async () => {
    if (!access.is_direct) return setCommand(`hostctl tensorboard ${job.id}`);
    // Browsers allow a new tab only at the moment of the click.
    const tab = window.open();
    if (!tab) return toast("The browser has blocked the new tab", { hint: "allow pop-ups for this site", tone: "bad" });
    tab.opener = null;
    try {
      tab.location.replace(await linkTo(job.id));
    } catch (/** @type {any} */ error) {
      tab.close();
      toast(error.message, { hint: error.hint, tone: "bad" });
    }
  };
  return html`<button disabled=${!access || !!refused} title=${refused} onClick=${open}>TensorBoard</button>
    <${Secret} title="Run this on your computer to open TensorBoard" text=${command} done=${() => setCommand("")} />`;
}
