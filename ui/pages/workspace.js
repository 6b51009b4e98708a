import { html } from "../vendor/preact.js";
import { Warnings } from "../lib/conflicts.js";
import { duration } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { Ago, Empty, Facts, Loaded, Page, State, Tabs } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
import { refusal } from "../lib/session.js";
import { Terminal } from "../lib/terminal.js";
import { LASTING_SHELL } from "../lib/workspace_tools.js";
import { Delete, Open, StartOrStop } from "../lib/workspaces.js";

/** @param {api.WorkspaceInfo} one */
const about = (one) =>
  html`<${Facts} rows=${[
    ["Id", html`<code>${one.id}</code>`],
    ["Owner", one.owner],
    ["Why", one.reason],
    ["Host", one.host && html`<a href=${`/hosts/${one.host}`}>${one.host}</a>`],
    ["Home", html`<code>${one.home}</code>`],
    [
      "Image",
      html`<a href=${`/images/${one.request.image_id}`}>${one.request.image_id.slice(0, 16)}</a>`,
    ],
    ["GPUs that it holds", one.request.gpu.join(" or ") || "none"],
    ["Used for jobs", one.is_used_for_jobs ? "by default" : "with submit --workspace"],
    ["Waits for a GPU", one.gpu_waits?.join("; ")],
    ["Stops when unused for", one.request.idle_s ? duration(one.request.idle_s * 1e6) : "never"],
    ["Files saved", html`<${Ago} at=${one.saved_at_us} />`],
    ["Created", html`<${Ago} at=${one.created_at_us} />`],
  ]} />`;

/** @param {api.WorkspaceInfo} one */
function terminal(one) {
  if (refusal("user")) return html`<p class="muted">Terminals: ${refusal("user")}.</p>`;
  if (one.state !== "running")
    return html`<${Empty} title=${`The workspace is ${one.state}`} command=${`hostctl workspace start ${one.name}`}>The terminal opens here as soon as it runs.<//>`;
  return html`<${Terminal} path=${`/containers/${one.container_id}/exec`} request=${LASTING_SHELL} />`;
}

/** @param {{id: string}} props */
export default function Workspace({ id }) {
  const shown = useResource(`/workspaces/${id}`, "state", "metrics");
  const one = shown.data;
  const tab = query("tab", "about");
  const actions =
    one &&
    html`<${Open} workspace=${one} tool="jupyter" name="JupyterLab" /><${Open} workspace=${one} tool="code" name="VS Code" />
    <${StartOrStop} workspace=${one} /><${Delete} workspace=${one} opens=${() => "/workspaces"} />`;
  return html`<${Page} title=${one?.name ?? id} badge=${one && html`<${State} state=${one.state} />`} crumbs=${[["Workspaces", "/workspaces"]]} actions=${actions} command=${`hostctl workspace show ${one?.name ?? id}`}>
    <${Loaded} of=${shown}>${() => html`
      <${Warnings} of=${one} />
      <${Tabs} tabs=${[
        ["about", "About"],
        ["terminal", "Terminal"],
      ]} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
      ${tab === "terminal" ? terminal(one) : about(one)}`}<//>
  <//>`;
}
