import { html, useState } from "../vendor/preact.js";
import { Action } from "../lib/action.js";
import { bytes } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { flagOf, KIND, KindChoice, liveSettings } from "../lib/volume_kind.js";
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
  { name: "Made", right: true, by: (/** @type {any} */ each) => each.created_at_us, of: (/** @type {any} */ each) => html`<${Ago} at=${each.created_at_us} />` },
];

function Create() {
  const [name, setName] = useState("");
  const [kind, setKind] = useState("versioned");
  return html`<${Action} text="New volume" what="New volume" path="/objects" body=${() => ({ kind: "volume", name, create: "new", live: liveSettings(kind) })} done=${`${name} is there`} command=${`hostctl volume create ${name || "NAME"}${kind === "versioned" ? "" : flagOf(kind)}`}
    consequence="It is private until you share it. Every version of its files can be restored.">
    <label>Name <input required pattern="[A-Za-z0-9_][A-Za-z0-9_.\\-]*" value=${name} onInput=${(/** @type {any} */ e) => setName(e.target.value)} /></label>
    <${KindChoice} kind=${kind} choose=${setKind} />
  <//>`;
}

/** @param {{volume: any}} props */
function Undelete({ volume }) {
  const [name, setName] = useState(volume.name);
  return html`<${Action} text="Bring back" what=${`Bring back volume ${volume.name}?`} path=${`/deleted-volumes/${volume.id}/undelete`} body=${() => ({ name })} disabled=${notYours(volume.owner)}
    done=${`${name} is back`} command=${`hostctl volume undelete ${volume.id}`} consequence="It gets all its files and versions again.">
    <label>Name <input required value=${name} onInput=${(/** @type {any} */ e) => setName(e.target.value)} /></label>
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
