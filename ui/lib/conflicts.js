// The lost files of a volume, and the warnings of jobs and workspaces that lead to them.
import { html } from "../vendor/preact.js";
import { lacks } from "./access.js";
import { Action } from "./action.js";
import { bytes, digits, moment, sentence } from "./fmt.js";
import { notYours, typedName } from "./owners.js";
import { Empty, Loaded } from "./page.js";
import { Table } from "./table.js";

/** @type {Record<string, string>} */
const CAUSES = {
  collided: "changed first by",
  not_deleted: "not deleted, because it was changed first by",
  undecided: "still being tried, but changed first by",
  replaced: "replaced by",
  deleted: "deleted by",
  late: "written too late to count",
  over_quota: "over the quota",
};
const COMMAND = /(hostctl volume conflicts [\w./@-]*[\w-](?: --get DIR)?)/;

/** The heading and the short mark of a warning, by its code. */
const WARNINGS = {
  crash: ["The program may have crashed", "may have crashed"],
  gang: ["Its ranks may not have worked together", "check its ranks"],
  conflicts: ["Some of its changes conflict with those of others", "has conflicts"],
  unsaved: ["Some files are not saved", "has unsaved files"],
  options: ["Not all of its options are in effect", "lacks options"],
};

/** Return a few words on the first warning, for a list. @param {api.JobInfo} job */
export const markOf = ({ warning_codes: [code] = [] }) => code && WARNINGS[code][1];

/** @param {{of: api.JobInfo | api.WorkspaceInfo}} props */
export function Warnings({ of }) {
  return (of.warning_codes ?? []).map((code, order) => {
    const parts = sentence(of.warnings[order]).split(COMMAND);
    return html`<div class=${code === "options" ? "explain" : "explain failed"} role="note">
      <strong>${WARNINGS[code][0]}</strong>
      <p class="whole">${parts.map((part, at) => (at % 2 ? html`<code>${part}</code>` : part))}</p>
    </div>`;
  });
}

/** @param {api.VolumeAuthor} who */
function author({ owner, title, work_id }) {
  const text = `${owner ? `${owner}'s ` : ""}${title || "another writer"}`;
  return work_id.startsWith("fc-") ? html`<a href=${`/jobs/${work_id}`}>${text}</a>` : text;
}

/**
 * Lists the kept copies.
 * @param {{volume: api.ObjectInfo, shown: import("./live.js").Shown}} props
 */
export function Conflicts({ volume, shown }) {
  const [id, name] = [volume.id, typedName(volume)];
  const file = (/** @type {api.VolumeConflict} */ each) =>
    each.kind === "not_deleted"
      ? each.path
      : html`<a href=${`/api/v1/volumes/${id}/content?conflict=${each.id}&path=${encodeURIComponent(each.path)}`}
    download=${each.path.split("/").at(-1)} title=${`Download the lost copy of ${each.path}`}>${each.path}</a>`;
  /** @type {import("./table.js").Column<api.VolumeConflict>[]} */
  const columns = [
    {
      name: "Lost copy",
      grow: true,
      by: (each) => each.path,
      of: (each) =>
        each.path ? file(each) : `${digits(each.files)} more files, which hostctl fetches`,
    },
    {
      name: "Size",
      right: true,
      by: (each) => each.size_bytes,
      of: (each) => bytes(each.size_bytes),
    },
    { name: "Written by", of: (each) => author(each.written_by) },
    {
      name: "What happened",
      wide: true,
      of: (each) =>
        html`${CAUSES[each.kind]} ${["over_quota", "late"].includes(each.kind) ? "" : author(each.lost_to)}`,
    },
    { name: "When", wide: true, right: true, of: (each) => moment(each.at_us).slice(0, 16) },
    {
      name: "Actions",
      silent: true,
      right: true,
      of: (
        each,
      ) => html`<${Action} text="Discard" danger method="DELETE" path=${`/volumes/${id}/conflicts/${each.id}`} disabled=${lacks(volume, "own") && notYours(each.written_by.owner || volume.owner)}
      what=${`Discard the lost copy of ${each.path || "these files"}?`} consequence="It cannot be fetched afterwards." done="The copy is discarded" command=${`hostctl volume conflicts ${name} ${each.id} --discard`} />`,
    },
  ];
  return html`<${Loaded} of=${shown}>${(
    /** @type {api.Page<api.VolumeConflict> & {next_cursor?: string}} */ data,
  ) =>
    data.items.length
      ? html`
    ${data.next_cursor ? html`<p class="muted">These are the newest ${digits(data.items.length)}. hostctl lists all of them.</p>` : null}
    <${Table} rows=${data.items} columns=${columns} name="conflicts" id=${(/** @type {api.VolumeConflict} */ each) => String(each.id)} />`
      : html`<${Empty} title="No conflicts" command=${`hostctl volume conflicts ${name}`}>When two writers change a file without seeing each other's changes, the first commit wins, and the other copy is kept here.<//>`}<//>`;
}
