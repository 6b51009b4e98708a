import { html } from "../vendor/preact.js";
import { useResource } from "../lib/live.js";
import { NewWorkspace } from "../lib/new_workspace.js";
import { Ago, Empty, Page, State } from "../lib/page.js";
import { go } from "../lib/router.js";
import { List, Table } from "../lib/table.js";
import { Delete, Open, Restore, StartOrStop } from "../lib/workspaces.js";

/** @type {import("../lib/table.js").Column<api.WorkspaceInfo>[]} */
export const WORKSPACES = [
  {
    name: "Workspace",
    by: (each) => each.name,
    of: (each) => html`<a href=${`/workspaces/${each.id}`}>${each.name}</a>`,
  },
  { name: "State", by: (each) => each.state, of: (each) => html`<${State} state=${each.state} />` },
  {
    name: "Why",
    grow: true,
    below: true,
    by: (each) => each.reason,
    of: (each) =>
      html`<span title=${[each.reason, ...(each.warnings ?? [])].join("\n")}>${each.warnings?.[0] || each.reason}</span>`,
  },
  { name: "Host", wide: true, by: (each) => each.host, of: (each) => each.host || "–" },
  {
    name: "Open",
    below: true,
    of: (each) =>
      html`<${Open} workspace=${each} tool="jupyter" name="JupyterLab" /> <${Open} workspace=${each} tool="code" name="VS Code" /> <button onClick=${() => go(`/workspaces/${each.id}?tab=terminal`)}>Terminal</button>`,
  },
  {
    name: "Actions",
    silent: true,
    right: true,
    of: (each) => html`<${StartOrStop} workspace=${each} /><${Delete} workspace=${each} />`,
  },
];

/** @type {import("../lib/table.js").Column<api.WorkspaceInfo>[]} */
const DELETED = [
  { name: "Workspace", grow: true, by: (each) => each.name, of: (each) => each.name },
  {
    name: "Deleted",
    right: true,
    by: (each) => each.deleted_at_us,
    of: (each) => html`<${Ago} at=${each.deleted_at_us} />`,
  },
  {
    name: "Actions",
    silent: true,
    right: true,
    of: (each) => html`<${Restore} workspace=${each} />`,
  },
];

export default function Workspaces() {
  const workspaces = useResource("/workspaces", "state", "metrics");
  const deleted = useResource("/workspaces?deleted=1", "state").data?.items ?? [];
  const access = useResource("/workspace-access").data;
  const empty = html`<${Empty} title="You have no workspace yet" command="hostctl workspace create dev">A container of your own for your editor, terminal and notebooks. It keeps your files and packages.<//>`;
  return html`<${Page} title="Workspaces" command="hostctl workspace list" actions=${html`<${NewWorkspace} />`}>
    <${List} resource=${workspaces} columns=${WORKSPACES} name="workspaces" empty=${empty} />
    ${access?.hint && workspaces.data?.items.length ? html`<p class="muted">JupyterLab and VS Code open with <code>hostctl workspace open NAME</code> on your computer. To open them from this page, ${access.hint}.</p>` : null}
    ${deleted.length ? html`<h2>Deleted in the last day</h2><${Table} rows=${deleted} columns=${DELETED} name="deleted" id=${(/** @type {api.WorkspaceInfo} */ each) => each.id} />` : null}
  <//>`;
}
