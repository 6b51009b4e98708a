import { html, useState } from "../vendor/preact.js";
import { Action } from "../lib/action.js";
import { useResource } from "../lib/live.js";
import { Ago, Empty, Page } from "../lib/page.js";
import { SHARING } from "../lib/sharing.js";
import { List, OWNER } from "../lib/table.js";

const COLUMNS = [
  { name: "Volume", grow: true, by: (/** @type {any} */ each) => each.name, of: (/** @type {any} */ each) => html`<a href=${`/volumes/${each.id}`}>${each.name || each.id}</a>` },
  OWNER,
  SHARING,
  { name: "Environment", wide: true, by: (/** @type {any} */ each) => each.environment, of: (/** @type {any} */ each) => each.environment },
  { name: "Made", right: true, by: (/** @type {any} */ each) => each.created_at_us, of: (/** @type {any} */ each) => html`<${Ago} at=${each.created_at_us} />` },
];

function Create() {
  const [name, setName] = useState("");
  return html`<${Action} text="New volume" what="New volume" path="/objects" body=${() => ({ kind: "volume", name, create: "new" })} done=${`${name} is there`} command=${`hostctl volume create ${name || "NAME"}`}
    consequence="Files that all containers share; every version can be restored.">
    <label>Name <input required pattern="[A-Za-z0-9_][A-Za-z0-9_.\\-]*" value=${name} onInput=${(/** @type {any} */ e) => setName(e.target.value)} /></label>
  <//>`;
}

export default function Volumes() {
  const volumes = useResource("/objects?kind=volume", "state");
  const empty = html`<${Empty} title="No volumes yet" command="hostctl volume create data">Files that outlive containers: data sets, models, checkpoints.<//>`;
  return html`<${Page} title="Volumes" command="hostctl volume list" actions=${html`<${Create} />`}><${List} resource=${volumes} columns=${COLUMNS} name="volumes" empty=${empty} /><//>`;
}
