import { html, useState } from "../vendor/preact.js";
import { Action } from "../lib/action.js";
import { request } from "../lib/api.js";
import { useResource } from "../lib/live.js";
import { defaultImage, PLAIN_DEBIAN } from "../lib/new_workspace.js";
import { Ago, Empty, Page, State } from "../lib/page.js";
import { go, query, setQuery } from "../lib/router.js";
import { List, OWNER } from "../lib/table.js";
import { nameOf } from "./overlap.js";

const COLUMNS = [
  { name: "Sandbox", by: (/** @type {any} */ each) => each.name ?? each.id, of: (/** @type {any} */ each) => html`<a href=${`/sandboxes/${each.id}`}>${each.name ?? html`<span class="mono">${each.id}</span>`}</a>` },
  { name: "App", wide: true, by: (/** @type {any} */ each) => each.app, of: (/** @type {any} */ each) => each.app },
  OWNER,
  { name: "State", by: (/** @type {any} */ each) => each.state, of: (/** @type {any} */ each) => html`<${State} state=${each.state} />` },
  { name: "Why it ended", grow: true, by: (/** @type {any} */ each) => each.reason, of: (/** @type {any} */ each) => each.reason || "–" },
  { name: "Isolation", wide: true, by: (/** @type {any} */ each) => each.isolation, of: (/** @type {any} */ each) => each.isolation },
  { name: "Begun", right: true, by: (/** @type {any} */ each) => each.created_at_us, of: (/** @type {any} */ each) => html`<${Ago} at=${each.created_at_us} />` },
];

function Create() {
  const images = useResource("/images", "state").data?.items ?? [];
  const [name, setName] = useState("");
  const [image, setImage] = useState("");
  const [minutes, setMinutes] = useState("60");
  const create = async () => request("POST", "/sandboxes", { image_id: image || (await defaultImage(PLAIN_DEBIAN, { kind: "sandbox" })), name: name || null, timeout_s: Number(minutes) * 60 });
  return html`<${Action} text="New sandbox" what="New sandbox" run=${create} after=${(/** @type {any} */ made) => go(`/sandboxes/${made.id}`)}
    command=${`hostctl sandbox create${image && ` --image ${image}`}${name && ` --name ${name}`} --timeout-s ${Number(minutes) * 60}`}>
    <label>Image <select value=${image} onChange=${(/** @type {any} */ e) => setImage(e.target.value)}>
      <option value="">Debian with Python</option>${images.map((/** @type {any} */ each) => html`<option value=${each.id}>${nameOf(each)}</option>`)}
    </select></label>
    <label>Name, if it needs one <input pattern="[A-Za-z0-9_][A-Za-z0-9_.\\-]*" value=${name} onInput=${(/** @type {any} */ e) => setName(e.target.value)} /></label>
    <label>Minutes until it ends <input type="number" min="1" max="10080" required value=${minutes} onInput=${(/** @type {any} */ e) => setMinutes(e.target.value)} /></label>
  <//>`;
}

export default function Sandboxes() {
  const all = query("all") === "1";
  const sandboxes = useResource(`/sandboxes${all ? "?all=1" : ""}`, "state", "metrics");
  const box = html`<label class="check"><input type="checkbox" checked=${all} onChange=${() => setQuery({ all: all ? null : "1" })} />also ended ones</label>`;
  const empty = html`<${Empty} title="No sandbox runs" command="hostctl sandbox create">Containers of your own, for code that you do not trust or do not know yet.
    ${all ? null : html`<button class="quiet" onClick=${() => setQuery({ all: "1" })}>Show ended ones</button>`}<//>`;
  return html`<${Page} title="Sandboxes" command=${`hostctl sandbox list${all ? " --all" : ""}`} actions=${html`<${Create} />`}><${List} resource=${sandboxes} columns=${COLUMNS} name="sandboxes" empty=${empty} filters=${box} /><//>`;
}
