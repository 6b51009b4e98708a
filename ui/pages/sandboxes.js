import { html } from "../vendor/preact.js";
import { Action } from "../lib/action.js";
import { Field, NAME } from "../lib/form.js";
import { useResource } from "../lib/live.js";
import { buildImage, PLAIN_DEBIAN } from "../lib/image_choice.js";
import { Ago, Empty, Page, State } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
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
  /** @type {api.ImageInfo[]} */
  const images = useResource("/images", "state").data?.items ?? [];
  const options = [["", "Debian with Python"], ...images.map((each) => [each.id, nameOf(each)])];
  /** @param {import("../lib/action.js").Attempt} attempt */
  async function create({ form, signal, send }) {
    const { image, name, minutes } = form.values;
    const id = image || (await buildImage(PLAIN_DEBIAN, { kind: "sandbox" }, signal));
    return send("POST", "/sandboxes", { image_id: id, name: name || null, timeout_s: Number(minutes) * 60 });
  }
  /** @param {import("../lib/form.js").Form} form */
  const command = ({ values: { image, name, minutes } }) =>
    `hostctl sandbox create${image && ` --image ${image}`}${name && ` --name ${name}`}` +
    ` --timeout-s ${Number(minutes) * 60}`;
  return html`<${Action} text="New sandbox" what="New sandbox" run=${create} command=${command}
    fields=${{ image: "", name: "", minutes: "60" }} done="The sandbox runs"
    opens=${(/** @type {api.SandboxInfo} */ made) => `/sandboxes/${made.id}`}>
    <${Field} name="image" label="Image" options=${options} />
    <${Field} name="name" label="Name, if it needs one" ...${NAME} />
    <${Field} name="minutes" label="Minutes until it ends" api="timeout_s" type="number" min="1"
      max="10080" required />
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
