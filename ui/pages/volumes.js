import { html } from "../vendor/preact.js";
import { Action } from "../lib/action.js";
import { bytes } from "../lib/fmt.js";
import { Field, NAME } from "../lib/form.js";
import { useResource } from "../lib/live.js";
import { flagOf, KIND, kindChoice, liveSettings } from "../lib/volume_kind.js";
import { notYours } from "../lib/owners.js";
import { Ago, Empty, Page } from "../lib/page.js";
import { SHARING } from "../lib/sharing.js";
import { List, OWNER, Table } from "../lib/table.js";

const COLUMNS = [
  { name: "Volume", grow: true, by: (/** @type {any} */ each) => each.name, of: (/** @type {any} */ each) => html`<a href=${`/volumes/${each.id}`}>${each.name || each.id}</a>` },
  KIND,
  OWNER,
  SHARING,
  { name: "Environment", wide: true, by: (/** @type {any} */ each) => each.environment, of: (/** @type {any} */ each) => each.environment },
  { name: "Made", wide: true, right: true, by: (/** @type {any} */ each) => each.created_at_us, of: (/** @type {any} */ each) => html`<${Ago} at=${each.created_at_us} />` },
];

/** @typedef {import("../lib/form.js").Form} Form */

function Create() {
  /** @param {Form} form */
  const body = ({ values: { name, kind } }) => ({ kind: "volume", name, create: "new", live: liveSettings(kind) });
  /** @param {Form} form */
  const command = ({ values: { name, kind } }) => `hostctl volume create ${name || "NAME"}${kind === "versioned" ? "" : flagOf(kind)}`;
  /** @param {Form} form */
  const fields = (form) => html`<${Field} name="name" label="Name" required ...${NAME} />
    ${kindChoice(form)}`;
  return html`<${Action} text="New volume" what="New volume" path="/objects" body=${body}
    fields=${{ kind: "versioned" }} done="The volume is there" command=${command}
    consequence="It is private until you share it. Every version of its files can be restored.">
    ${fields}<//>`;
}

/** @param {{volume: api.DeletedVolume}} props */
function Undelete({ volume }) {
  return html`<${Action} text="Bring back" what=${`Bring back volume ${volume.name}?`}
    path=${`/deleted-volumes/${volume.id}/undelete`} disabled=${notYours(volume.owner)}
    fields=${{ name: volume.name }} body=${(/** @type {Form} */ form) => form.values}
    done="The volume is back" command=${`hostctl volume undelete ${volume.id}`}
    consequence="It gets all its files and versions again.">
    <${Field} name="name" label="Name" required />
  <//>`;
}

const DELETED = [
  { name: "Volume", grow: true, of: (/** @type {any} */ each) => each.name },
  OWNER,
  { name: "Environment", wide: true, of: (/** @type {any} */ each) => each.environment },
  { name: "Size", wide: true, right: true, of: (/** @type {any} */ each) => bytes(each.size_bytes) },
  { name: "Deleted", right: true, of: (/** @type {any} */ each) => html`<${Ago} at=${each.deleted_at_us} />` },
  { name: "Actions", silent: true, right: true, of: (/** @type {any} */ each) => html`<${Undelete} key=${each.id} volume=${each} />` },
];

export default function Volumes() {
  const volumes = useResource("/objects?kind=volume", "state");
  const deleted = useResource("/deleted-volumes", "state");
  const empty = html`<${Empty} title="No volumes yet" command="hostctl volume create data">Files that outlive containers: data sets, models, checkpoints.<//>`;
  return html`<${Page} title="Volumes" command="hostctl volume list" actions=${html`<${Create} />`}><${List} resource=${volumes} columns=${COLUMNS} name="volumes" empty=${empty} />
    ${deleted.data?.items.length > 0 && html`<h2>Deleted within the last day</h2><${Table} rows=${deleted.data.items} columns=${DELETED} name="deleted volumes" id=${(/** @type {any} */ each) => each.id} />`}
  <//>`;
}
