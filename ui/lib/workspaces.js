// What a person does with a workspace in the web UI: open its tools, start, stop, delete and
// restore it.
import { html } from "../vendor/preact.js";
import { Action } from "./action.js";
import { change, toastError } from "./api.js";
import { useResource } from "./live.js";
import { reveal } from "./page.js";
import { refusal, who } from "./session.js";
import { toast } from "./toast.js";

/**
 * Return the name by which `hostctl` knows a workspace. Somebody else's begins with its owner.
 * @param {api.WorkspaceInfo} workspace
 */
export const titleOf = ({ name, owner }) => (owner === who.value?.name ? name : `${owner}/${name}`);

/**
 * Opens a tool at a workspace's own address, or shows the command if the lab has no such address.
 * @param {{name: string, command: string, link: () => Promise<string>, refused?: string}} props
 */
export function OpenTool({ name, command, link, refused }) {
  const access = useResource("/workspace-access").data;
  async function open() {
    if (!access.is_direct) return reveal(`Run this on your computer to open ${name}`, command);
    // Browsers allow a new tab only at the moment of the click.
    const tab = window.open();
    if (!tab) {
      const hint = "allow pop-ups for this site";
      return toast("The browser has blocked the new tab", { hint, tone: "bad" });
    }
    tab.opener = null;
    try {
      tab.location.replace(await link());
    } catch (error) {
      tab.close();
      toastError(error);
    }
  }
  const obstacle = refusal("user") || refused;
  return html`<button data-once disabled=${!access || !!obstacle} title=${obstacle}
    onClick=${open}>${name}</button>`;
}

/** Return a link into a workspace's tool. @param {string} workspace @param {string} tool */
export const linkTo = async (workspace, tool) =>
  (await change("POST", `/workspaces/${workspace}/links`, { tool })).url;

/** @param {{workspace: api.WorkspaceInfo, tool: string, name: string}} props */
export const Open = ({ workspace, tool, name }) => html`<${OpenTool} name=${name}
  command=${`hostctl workspace open ${titleOf(workspace)} ${tool}`}
  link=${() => linkTo(workspace.id, tool)} />`;

/** @param {{workspace: api.WorkspaceInfo}} props */
export function StartOrStop({ workspace }) {
  const path = `/workspaces/${workspace.id}`;
  const name = titleOf(workspace);
  if (workspace.state === "stopped")
    return html`<${Action} text="Start" path=${`${path}/start`} />`;
  return html`<${Action} text="Stop" what=${`Stop workspace ${name}?`} path=${`${path}/stop`}
    consequence="Its programs and kernels end. Its home and what you have installed stay."
    done=${`${name} has stopped`} command=${`hostctl workspace stop ${name}`} />`;
}

/** @param {{workspace: api.WorkspaceInfo, opens?: () => string}} props */
export function Delete({ workspace, opens }) {
  const name = titleOf(workspace);
  return html`<${Action} text="Delete" danger what=${`Delete workspace ${name}?`} typed=${name}
    method="DELETE" path=${`/workspaces/${workspace.id}`} seen=${workspace.state === "stopped"}
    done=${`${name} is deleted`} opens=${opens} command=${`hostctl workspace delete ${name}`}
    consequence="Its programs end. You can restore it for a day, and then its home is lost." />`;
}

/** @param {{workspace: api.WorkspaceInfo}} props */
export const Restore = ({ workspace: { id, name } }) =>
  html`<${Action} text="Restore" path=${`/workspaces/${id}/restore`} done=${`${name} is back`} />`;
