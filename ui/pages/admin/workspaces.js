// Everybody's workspaces, which an admin may stop, delete and restore.
import { html } from "../../vendor/preact.js";
import { useResource } from "../../lib/live.js";
import { Ago, Empty, State } from "../../lib/page.js";
import { List, OWNER, Table } from "../../lib/table.js";
import { Delete, Restore, StartOrStop, titleOf } from "../../lib/workspaces.js";

/** @typedef {import("../../lib/table.js").Column<api.WorkspaceInfo>} Column */

/** @type {Column[]} */
const COLUMNS = [
  {
    name: "Workspace",
    by: titleOf,
    of: (each) => html`<a href=${`/workspaces/${each.id}`}>${titleOf(each)}</a>`,
  },
  OWNER,
  { name: "State", by: (each) => each.state, of: (each) => html`<${State} state=${each.state} />` },
  { name: "Why", grow: true, below: true, of: (each) => each.warnings[0] ?? each.reason },
  { name: "Host", by: (each) => each.host, of: (each) => each.host || "–" },
  { name: "GPUs", wide: true, of: (each) => each.request.gpu.join(" or ") || "–" },
  { name: "Saved", wide: true, right: true, of: (each) => html`<${Ago} at=${each.saved_at_us} />` },
  {
    name: "Actions",
    silent: true,
    right: true,
    below: true,
    of: (each) => html`
      ${each.state !== "stopped" && html`<${StartOrStop} workspace=${each} />`}
      <${Delete} workspace=${each} />`,
  },
];

/** @type {Column[]} */
const DELETED = [
  { name: "Workspace", grow: true, of: titleOf },
  { name: "Deleted", right: true, of: (each) => html`<${Ago} at=${each.deleted_at_us} />` },
  { name: "Actions", silent: true, of: (each) => html`<${Restore} workspace=${each} />` },
];

export function AllWorkspaces() {
  const workspaces = useResource("/workspaces?all=1", "state", "metrics");
  /** @type {api.WorkspaceInfo[]} */
  const deleted = useResource("/workspaces?all=1&deleted=1", "state").data?.items ?? [];
  const empty = html`<${Empty} title="Nobody has a workspace" />`;
  return html`
    <${List} resource=${workspaces} columns=${COLUMNS} name="workspaces" empty=${empty} />
    ${
      deleted.length > 0 &&
      html`<h2>Deleted in the last day</h2>
      <${Table} rows=${deleted} columns=${DELETED} name="deleted" />`
    }`;
}
