import { html } from "../vendor/preact.js";
import { allows, lacks, Private, useAccess } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { Folders } from "../lib/files.js";
import { bytes, count, digits, stepText } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { whose } from "../lib/owners.js";
import { Ago, Empty, Facts, Loaded, Meter, Page, Tabs } from "../lib/page.js";
import { query, setQuery, visit } from "../lib/router.js";
import { who } from "../lib/session.js";
import { sharedWith, Sharing } from "../lib/sharing.js";
import { Table } from "../lib/table.js";

const TABS = [["made", "How it was made"], ["tree", "Files"], ["reads", "Really read"]];

/** @param {{id: string}} props */
export default function Image({ id }) {
  const sharing = useAccess(id);
  const shown = useResource(allows(sharing, "read") ? `/images/${id}` : null, "state");
  const image = shown.data;
  const tab = query("tab", "made");
  const remove = image && html`<${Action} text="Delete" danger method="DELETE" path=${`/images/${id}`} what=${`Delete ${whose(image.owners?.join(" and "), `image ${image.names[0] ?? image.id}`)}?`} disabled=${!image.owners?.includes(who.value?.name) && lacks(sharing, "change")} done="The image is deleted" command=${`hostctl image delete ${id}`}
    consequence=${`${image.used_by?.length ? `It is used by ${image.used_by.join(", ")}. ` : ""}Functions that use it build it again when they run.`} opens=${() => "/images"} />`;
  const commands = /** @type {Record<string, string>} */ ({ tree: `hostctl image tree ${id} ${query("path", "/")}`, reads: `hostctl image reads ${id}` });
  return html`<${Page} title=${image ? (image.names[0] ?? image.title) || id : id} crumbs=${[["Images", "/images"]]} actions=${image && html`<a class="button" href=${`/images/overlap?images=${id}`}>Compare</a><${Sharing} kind="image" of=${{ ...sharing, id: image.id, name: image.names[0] ?? image.title }} />${remove}`} command=${!image ? "" : commands[tab] ?? `hostctl image show ${id}`}>
    ${sharing.access === "none" ? html`<${Private} of=${sharing} />` : html`<${Loaded} of=${shown}>${() => html`
      <${Facts} rows=${[["Id", html`<code>${image.id}</code>`], ["Names", image.names.join(", ")], ["Owner", image.owners?.join(", ") || "everybody"], ["Shared with", sharedWith(image)], ["Used by", image.used_by?.join(", ")], ["Files", digits(image.entries)], ["Size", bytes(image.size_bytes)], ["Made", html`<${Ago} at=${image.created_at_us} />`]]} />
      <${Tabs} tabs=${TABS} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
      ${tab === "tree" ? html`<${Tree} id=${image.id} />` : tab === "reads" ? html`<${Reads} id=${image.id} />` : html`<${Made} image=${image} />`}`}<//>`}
  <//>`;
}

/** @param {{image: any}} props */
const Made = ({ image }) => html`<ol class="panel steps">${image.history.map((/** @type {string} */ step) => html`<li><code title=${step}>${stepText(step)}</code></li>`)}</ol>
  <h2>What its containers begin with</h2>
  <${Facts} rows=${[["Working directory", image.config.workdir], ["User", image.config.user || "root"], ["Command", [...image.config.entrypoint, ...image.config.cmd].join(" ")], ...Object.entries(image.config.env ?? {})]} />`;

/** The largest first, so that what makes an image large is on top. @param {{id: string}} props */
function Tree({ id }) {
  const path = query("path", "/");
  const shown = useResource(`/images/${id}/tree?path=${encodeURIComponent(path)}`, "state");
  const items = shown.data?.items ?? [];
  const total = items.reduce((/** @type {number} */ sum, /** @type {any} */ each) => sum + each.size_bytes, 0) || 1;
  const columns = [
    { name: "Name", grow: true, by: (/** @type {any} */ each) => each.name, of: (/** @type {any} */ each) => (each.kind === "dir" ? html`<button class="link-like" onClick=${() => visit({ path: each.path })}>${each.name}/</button>` : html`<span title=${each.digest}>${each.name}</span>`) },
    { name: "Files", wide: true, right: true, by: (/** @type {any} */ each) => each.files, of: (/** @type {any} */ each) => (each.kind === "dir" ? digits(each.files) : "") },
    { name: "Size", right: true, by: (/** @type {any} */ each) => each.size_bytes, of: (/** @type {any} */ each) => (each.size_bytes ? html`<${Meter} share=${each.size_bytes / total} calm /><span class="amount">${bytes(each.size_bytes)}</span>` : "") },
    { name: "Read by functions", right: true, by: (/** @type {any} */ each) => each.bytes_read, of: (/** @type {any} */ each) => (each.files_read ? html`◆ ${each.kind === "dir" ? `${count(each.files_read, "file")}, ` : ""}${bytes(each.bytes_read)}` : html`<span class="muted">never</span>`) },
  ];
  return html`<${Folders} path=${path} root="/" go=${(/** @type {string} */ to) => visit({ path: to })} />
    <${Loaded} of=${shown}>${() => (items.length ? html`<${Table} rows=${items} columns=${columns} name="tree" id=${(/** @type {any} */ each) => each.path} />` : html`<${Empty} title="An empty directory" />`)}<//>`;
}

/** Few files of an image are ever read: which ones, and how much that is. @param {{id: string}} props */
function Reads({ id }) {
  const shown = useResource(`/images/${id}/reads`, "work");
  const columns = [
    { name: "File", grow: true, by: (/** @type {any} */ file) => file.path, of: (/** @type {any} */ file) => html`<code>${file.path}</code>` },
    { name: "Size", right: true, by: (/** @type {any} */ file) => file.size_bytes, of: (/** @type {any} */ file) => bytes(file.size_bytes) },
  ];
  const empty = html`<${Empty} title="Nothing was read yet">The first start of each function on this image is watched.<//>`;
  return html`<${Loaded} of=${shown}>${(/** @type {any} */ data) => (!data.items.length ? empty : data.items.map((/** @type {any} */ start) => html`<section class="panel read">
    <p>The first start of <strong>${start.function}</strong> read ${digits(start.files.length)} files, ${bytes(start.bytes)}: <strong>${(start.share * 100).toFixed(1)} %</strong> of the image.</p>
    <div class="share" aria-hidden="true"><span style=${{ width: `${start.share * 100}%` }}></span></div>
    <details><summary>In the order in which they were opened</summary><${Table} rows=${start.files} columns=${columns} name="reads" id=${(/** @type {any} */ file) => file.path} /></details>
  </section>`))}<//>`;
}
