// The files of a volume as a file manager has them, in its newest version or in an earlier one.
import { html } from "../vendor/preact.js";
import { lacks } from "./access.js";
import { Action, obstacleTo } from "./action.js";
import { Folders, Preview, revisionOf } from "./files.js";
import { bytes, commandLine } from "./fmt.js";
import { Field, fieldError } from "./form.js";
import { useResource } from "./live.js";
import { typedName, whose } from "./owners.js";
import { Ago, Empty, Loaded } from "./page.js";
import { query, setQuery, visit } from "./router.js";
import { Table } from "./table.js";
import { FOLDER_MODE, isUploading, pickedByDrop, pickedIn, startUpload } from "./upload.js";

/** @typedef {import("./table.js").Column<api.VolumeFile>} Column */

/** @param {{path: string}} file */
const nameOf = (file) => file.path.split("/").at(-1) ?? "";

/** @param {api.VolumeFile} file */
function link(file) {
  const isFolder = file.type === "directory";
  const open = isFolder
    ? () => visit({ path: file.path.replace(/^\//, ""), file: null })
    : () => setQuery({ file: file.path });
  return html`<button class="link-like" title=${nameOf(file)} onClick=${open}>
    ${nameOf(file)}${isFolder ? "/" : ""}</button>`;
}

/** @type {Column[]} */
const COLUMNS = [
  { name: "Name", grow: true, by: nameOf, of: link },
  {
    name: "Size",
    right: true,
    by: (file) => file.size_bytes,
    of: (file) => (file.type === "file" ? bytes(file.size_bytes) : "–"),
  },
  {
    name: "Changed",
    right: true,
    wide: true,
    by: (file) => file.mtime_ns,
    of: (file) => html`<${Ago} at=${file.mtime_ns / 1000} />`,
  },
];

/** @param {api.ObjectInfo} volume @param {api.VolumeFile} file */
function remove(volume, file) {
  const isFolder = file.type === "directory";
  const thing = whose(volume.owner, `volume ${volume.name}`);
  const words = `${isFolder ? "-r " : ""}${typedName(volume)} ${commandLine([file.path])}`;
  return html`<${Action} text="Remove" danger disabled=${lacks(volume, "change")}
    what=${`Remove ${nameOf(file)}${isFolder ? " with all that it holds" : ""} from ${thing}?`}
    path=${`/volumes/${volume.id}/remove`} body=${() => ({ path: file.path, recursive: true })}
    seen=${[file.tag, file.mtime_ns]} done="It is removed" command=${`hostctl volume rm ${words}`}
    consequence="Earlier versions of the volume keep it." />`;
}

/** @param {api.ObjectInfo} volume @param {api.VolumeFile} file @param {string} version */
function getBack(volume, file, version) {
  const target = `/${query("path")}/`.replace("//", "/");
  const body = { sources: [file.path], target, recursive: true, version: Number(version) };
  const consequence =
    file.type === "directory"
      ? "Its files replace those of the same names in the newest version. All others stay."
      : "It replaces the file of this name in the newest version. All other files stay.";
  return html`<${Action} text="Get back" disabled=${lacks(volume, "change")}
    what=${`Get ${nameOf(file)} back from version ${version}?`} consequence=${consequence}
    path=${`/volumes/${volume.id}/copy`} body=${() => body} done=${`${nameOf(file)} is back`} />`;
}

/** @param {{volume: api.ObjectInfo, folder: string, files: api.VolumeFile[]}} props */
function NewFolder({ volume, folder, files }) {
  /** @param {import("./form.js").Form} form */
  function body({ values: { name } }) {
    if (files.some((file) => nameOf(file) === name)) throw fieldError("name", "this name is taken");
    return { files: [{ path: `${folder}/${name}`, kind: "dir", mode: FOLDER_MODE }] };
  }
  return html`<${Action} text="New folder" what=${`New folder in /${folder}`} body=${body}
    path=${`/volumes/${volume.id}/upload`} disabled=${lacks(volume, "change")}
    done="The folder is there">
    <${Field} name="name" label="Name" api="files" required pattern="(?!\\.\\.?$)[^\\/]+"
      title="A name without a slash" />
  <//>`;
}

/** @param {{text: string, target: import("./upload.js").Target, refused: string}} props */
function Picker({ text, target, refused, ...more }) {
  /** @param {{target: HTMLInputElement}} event */
  const pick = (event) => event.target.files?.length && startUpload(target, pickedIn(event.target));
  return html`<label class="button" title=${refused}>
    <input class="unseen" type="file" disabled=${!!refused} onChange=${pick} ...${more} />${text}
  </label>`;
}

/** @param {{volume: api.ObjectInfo}} props */
export function VolumeFiles({ volume }) {
  const [folder, version, open] = [query("path"), query("version"), query("file")];
  const base = `/volumes/${volume.id}`;
  /** @param {string} path */
  const at = (path) => new URLSearchParams({ path, ...(version && { version }) });
  // This saves a live volume once. A listing that did so at each change would never stop saving.
  useResource(volume.is_live && !version ? `${base}/files?limit=1&${at(`/${folder}`)}` : null);
  const shown = useResource(`${base}/files?saved=1&${at(`/${folder}`)}`, "state");
  const target = { volume, folder };
  const refused =
    (version && "an earlier version cannot be changed") ||
    obstacleTo("user") ||
    lacks(volume, "change") ||
    (isUploading() ? "another upload is under way" : "");

  /** @param {DragEvent} event */
  function drop(event) {
    event.preventDefault();
    if (event.dataTransfer?.types.includes("Files") && !refused)
      startUpload(target, pickedByDrop(event.dataTransfer));
  }
  /** @param {DragEvent} event */
  function dragOver(event) {
    event.preventDefault();
    if (event.dataTransfer) event.dataTransfer.dropEffect = refused ? "none" : "copy";
  }
  /** @type {Column} */
  const actions = {
    name: "Actions",
    silent: true,
    right: true,
    of: (file) => (version ? getBack(volume, file, version) : remove(volume, file)),
  };
  /** @param {api.VolumeFileList} list */
  const draw = ({ items }) =>
    items.length
      ? html`<${Table} rows=${items} columns=${[...COLUMNS, actions]} name="files" id=${nameOf} />`
      : html`<${Empty} title="Nothing in here">${!refused && "Drop files and folders here."}<//>`;
  return html`<div class="drop-place" onDragOver=${dragOver} onDrop=${drop}>
    <${Folders} path=${folder} root=${volume.name || volume.id}
      go=${(/** @type {string} */ to) => visit({ path: to.slice(1), file: null })}>
      ${
        !version &&
        html`<div class="actions">
        <${NewFolder} ...${target} files=${shown.data?.items ?? []} />
        <${Picker} text="Upload files" target=${target} refused=${refused} multiple />
        <${Picker} text="Upload a folder" target=${target} refused=${refused} webkitdirectory />
      </div>`
      }
    <//>
    ${
      open &&
      html`<${Preview} name=${open} path=${`${base}/content?${at(open)}`}
      revision=${revisionOf(shown.data?.items, open)} close=${() => setQuery({ file: null })} />`
    }
    <${Loaded} of=${shown}>${draw}<//>
  </div>`;
}
