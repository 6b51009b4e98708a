// A volume: its folders, files by drag and drop, and the versions it had.
import { html, useState } from "../vendor/preact.js";
import { allows, lacks, Private, useAccess } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { APIError, problemOf, request } from "../lib/api.js";
import { Conflicts } from "../lib/conflicts.js";
import { Folders, Preview, revisionOf } from "../lib/files.js";
import { bytes, digits } from "../lib/fmt.js";
import { changed, useResource } from "../lib/live.js";
import { typedName, whose } from "../lib/owners.js";
import { Ago, Empty, Facts, Loaded, Page, State, Tabs } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
import { refusal } from "../lib/session.js";
import { sharedWith, Sharing } from "../lib/sharing.js";
import { Table } from "../lib/table.js";
import { toast } from "../lib/toast.js";
import { ChangeKind, LiveFacts } from "../lib/volume_kind.js";

const UPLOAD_MAX = 512 * 2 ** 20;

/** @param {{id: string}} props */
export default function Volume({ id }) {
  const sharing = useAccess(id);
  const shown = useResource(allows(sharing, "read") ? `/objects/${id}` : null, "state");
  const volume = shown.data;
  const conflicts = useResource(volume ? `/volumes/${id}/conflicts` : null, "state");
  const lost = conflicts.data?.items.length;
  const tab = query("tab", "files");
  const name = volume?.name || sharing.name || id;
  const ref = volume ? typedName(volume) : id;
  const thing = whose(volume?.owner, `volume ${name}`);
  const remove = volume && html`<${Action} text="Delete" danger method="DELETE" path=${`/objects/${id}?if_unused=1`} what=${`Delete ${thing}?`} disabled=${lacks(volume, "own")} typed=${name} done="The volume is deleted" opens=${() => "/volumes"}
    consequence="For a day it can be brought back; then all its files and versions are lost." command=${`hostctl volume delete ${ref}`} />`;
  return html`<${Page} title=${name} crumbs=${[["Volumes", "/volumes"]]} actions=${volume && html`<${ChangeKind} volume=${volume} /><${Sharing} kind="volume" of=${volume} />${remove}`} command=${!volume ? "" : tab === "conflicts" ? `hostctl volume conflicts ${ref}` : `hostctl volume ls ${ref} /${query("path")}`}>
    ${sharing.access === "none" ? html`<${Private} of=${sharing} />` : html`<${Loaded} of=${shown}>${() => html`
      <${volume.is_live ? LiveFacts : Facts} id=${id} rows=${[["Owner", volume.owner || "everybody"], ["Shared with", sharedWith(volume)]]} />
      <${Tabs} tabs=${[["files", "Files"], ["versions", "Versions"], ["conflicts", lost ? `Conflicts (${digits(lost)})` : "Conflicts"]]} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
      ${tab === "conflicts" ? html`<${Conflicts} volume=${volume} shown=${conflicts} />` : tab === "versions" ? html`<${Usage} id=${id} /><${Versions} volume=${volume} thing=${thing} />` : html`<${Files} volume=${volume} thing=${thing} />`}`}<//>`}
  <//>`;
}

/** @param {{volume: api.ObjectInfo, thing: string}} props */
function Files({ volume, thing }) {
  const { id, is_live: isLive } = volume;
  const refused = refusal("user") || lacks(volume, "change");
  const path = query("path");
  // This saves a live volume once. A listing that did so at each change would never stop saving.
  useResource(isLive ? `/volumes/${id}/files?limit=1&path=/${encodeURIComponent(path)}` : null);
  const shown = useResource(`/volumes/${id}/files?saved=1&path=/${encodeURIComponent(path)}`, "state");
  const [busy, setBusy] = useState("");
  /** @param {FileList} files */
  const upload = async (files) => {
    try {
      const entries = [];
      for (const file of files) (setBusy(file.name), entries.push(await put(path, file)));
      await request("POST", `/volumes/${id}/upload`, { files: entries, force: true }); // All of them make one version.
      toast(`${files.length} uploaded`);
      changed(["state"]);
    } catch (/** @type {any} */ error) {
      toast(error.message, { hint: error.hint, tone: "bad" });
    }
    setBusy("");
  };
  /** @param {DragEvent} event */
  const drop = (event) => (event.preventDefault(), event.dataTransfer && !refused && upload(event.dataTransfer.files));
  const last = (/** @type {any} */ file) => file.path.split("/").at(-1);
  const columns = [
    { name: "Name", grow: true, by: last, of: (/** @type {any} */ file) => file.type === "directory" ? html`<button class="link-like" onClick=${() => setQuery({ path: file.path.replace(/^\//, ""), file: null })}>${last(file)}/</button>`
      : html`<button class="link-like" onClick=${() => setQuery({ file: file.path })}>${last(file)}</button>` },
    { name: "Size", right: true, by: (/** @type {any} */ file) => file.size_bytes, of: (/** @type {any} */ file) => (file.type === "file" ? bytes(file.size_bytes) : "–") },
    { name: "Changed", right: true, by: (/** @type {any} */ file) => file.mtime_ns, of: (/** @type {any} */ file) => html`<${Ago} at=${file.mtime_ns / 1000} />` },
    { name: "Actions", silent: true, right: true, of: (/** @type {any} */ file) => html`<${Action} text="Remove" danger seen=${[file.tag, file.mtime_ns]} disabled=${refused} path=${`/volumes/${id}/remove`} body=${() => ({ path: file.path, recursive: true })} what=${`Remove ${last(file)} from ${thing}?`} done="It is removed"
      consequence="Earlier versions of the volume keep it." command=${`hostctl volume rm ${typedName(volume)} ${file.path}`} />` },
  ];
  const open = query("file");
  return html`<${Folders} path=${path} root=${volume.name || id} go=${(/** @type {string} */ to) => setQuery({ path: to.slice(1), file: null })}>
      <label class="button" title=${refused}><input class="unseen" type="file" multiple disabled=${!!refused || !!busy} onChange=${(/** @type {any} */ e) => upload(e.target.files)} />${busy ? `Uploading ${busy}` : "Upload files"}</label>
    <//>
    ${open ? html`<${Preview} name=${open} revision=${revisionOf(shown.data?.items, open)} path=${`/volumes/${id}/content?path=${encodeURIComponent(open)}`} close=${() => setQuery({ file: null })} />` : null}
    <div onDragOver=${(/** @type {DragEvent} */ event) => event.preventDefault()} onDrop=${drop}>
      <${Loaded} of=${shown}>${(/** @type {any} */ data) => data.items.length ? html`<${Table} rows=${data.items} columns=${columns} name="files" id=${(/** @type {any} */ file) => file.path} />`
        : refused ? html`<${Empty} title="Nothing in here" />` : html`<${Empty} title="Nothing in here" command=${`hostctl volume put ${typedName(volume)} LOCAL-FILE`}>Drop files here, or upload them from a command line.<//>`}<//>
    </div>`;
}

/** Upload a file's content under its SHA-256, and return the entry that names it. @param {string} folder @param {File} file */
async function put(folder, file) {
  if (file.size > UPLOAD_MAX) throw new APIError({ code: "too_large", status: 0, detail: `${file.name} is ${bytes(file.size)}, browsers upload up to ${bytes(UPLOAD_MAX)}`, hint: "hostctl volume put has no limit" });
  if (!crypto.subtle) throw new APIError({ code: "insecure", status: 0, detail: "browsers hash files over HTTPS or on localhost only", hint: "use hostctl volume put" });
  const content = await file.arrayBuffer();
  const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", content));
  const digest = "sha256:" + Array.from(hash, (byte) => byte.toString(16).padStart(2, "0")).join("");
  const response = await fetch(`/api/v1/blobs/${digest}`, { method: "PUT", body: content });
  if (!response.ok) throw new APIError(await problemOf(response));
  const path = [folder, file.name].filter(Boolean).join("/");
  return { path, digest, size_bytes: file.size };
}

/** @param {{volume: api.ObjectInfo, thing: string}} props */
function Versions({ volume, thing }) {
  const { id } = volume;
  const shown = useResource(`/volumes/${id}/versions`, "state");
  const columns = [
    { name: "Version", of: (/** @type {any} */ each) => each.version },
    { name: "Now", silent: true, of: (/** @type {any} */ each) => (each.version === shown.data.items[0].version ? html`<${State} state="live" />` : "") },
    { name: "Files", right: true, of: (/** @type {any} */ each) => digits(each.entries) },
    { name: "Size", right: true, of: (/** @type {any} */ each) => bytes(each.size_bytes) },
    { name: "Written by", grow: true, of: (/** @type {any} */ each) => (each.writer === "live" ? "its directory" : each.writer ? html`<a class="mono" href=${`/containers/${each.writer}`}>${each.writer}</a>` : "a client") },
    { name: "Read by", of: readersOf },
    { name: "When", right: true, of: (/** @type {any} */ each) => html`<${Ago} at=${each.at_us} />` },
    { name: "Actions", silent: true, right: true, of: (/** @type {any} */ each) => each.version === shown.data.items[0].version ? "" : html`<${Action} text="Restore" seen=${shown.data.items[0].writer || shown.data.items[0].version} disabled=${lacks(volume, "own")} path=${`/volumes/${id}/restore`} body=${() => ({ version: each.version })}
      what=${`Restore version ${each.version} of ${thing}?`} consequence="It becomes the newest version; nothing is lost." done=${`Version ${each.version} is back`} command=${`hostctl volume restore ${typedName(volume)} ${each.version}`} />` },
  ];
  return html`<${Loaded} of=${shown}>${(/** @type {any} */ data) => html`<${Table} rows=${data.items} columns=${columns} name="versions" id=${(/** @type {any} */ each) => String(each.version)} />`}<//>`;
}

/** @param {{jobs?: number, models?: string[], is_retained?: boolean}} version */
function readersOf({ jobs, models = [], is_retained }) {
  const readers = [...(jobs ? [jobs === 1 ? "1 job" : `${digits(jobs)} jobs`] : []), ...models.map((name) => `model ${name}`)];
  return (readers.join(", ") || "–") + (is_retained ? " (kept while there is room)" : "");
}

/** Asked for once: the host reads the index of every version for it. @param {{id: string}} props */
function Usage({ id }) {
  return html`<${Loaded} of=${useResource(`/volumes/${id}/usage`)}>${(/** @type {any} */ use) => html`<${Facts} rows=${[
    ["Newest version", bytes(use.logical_bytes)], ["All versions on disk", bytes(use.physical_bytes)], ["Garbage", bytes(use.garbage_bytes)], ["Quota", use.quota_bytes === null ? "none" : bytes(use.quota_bytes)]]} />`}<//>`;
}
