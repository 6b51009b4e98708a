// Uploads files and folders into a volume, as one version. It goes on while other pages are open.
import { html, signal } from "../vendor/preact.js";
import { asAPIError, change, newKey, request } from "./api.js";
import { digestsOf, patiently, sendContents } from "./blobs.js";
import { bytes, count } from "./fmt.js";
import { Refused } from "./form.js";
import { changed } from "./live.js";
import { toast } from "./toast.js";

const FILES_MAX = 100_000;
const NAMES_SHOWN = 5;
export const FOLDER_MODE = 0o755;

/** @typedef {{path: string, file?: File}} Picked Without a file, it is an empty folder. */
/** @typedef {{volume: api.ObjectInfo, folder: string}} Target */
/**
 * @typedef {object} Upload
 * @property {string} text What it is doing.
 * @property {() => void} [cancel] It is missing when there is nothing left to cancel.
 * @property {number} [done]
 * @property {number} [total]
 * @property {boolean} [isBroken]
 * @property {{paths: string[], answer: (replaces: boolean) => void}} [question]
 * @property {import("./api.js").APIError} [error]
 */

/** The one upload of this tab. */
const upload = signal(/** @type {Upload | null} */ (null));

export const isUploading = () => !!upload.value && !upload.value.error;

addEventListener("beforeunload", (event) => isUploading() && event.preventDefault());

/** @param {Partial<Upload>} news */
const show = (news) => void (upload.value = { text: "", ...upload.peek(), ...news });

/**
 * Return what an input has, and empty it so that the same file can be picked again.
 * @param {HTMLInputElement} input
 */
export function pickedIn(input) {
  const files = [...(input.files ?? [])];
  input.value = "";
  // Chromium turns a backslash into a slash in the relative path, but not in the name.
  return files.map((file) => ({
    path: file.webkitRelativePath.slice(0, -file.name.length) + file.name,
    file,
  }));
}

/** @param {FileSystemEntry} entry @returns {Promise<Picked[]>} */
async function pickedBelow(entry) {
  const path = entry.fullPath.slice(1);
  if (entry.isFile) {
    const source = /** @type {FileSystemFileEntry} */ (entry);
    return [{ path, file: await new Promise((resolve, reject) => source.file(resolve, reject)) }];
  }
  const reader = /** @type {FileSystemDirectoryEntry} */ (entry).createReader();
  /** @type {Picked[][]} */
  const found = [];
  for (;;) {
    /** @type {FileSystemEntry[]} */
    const some = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (!some.length) return found.length ? found.flat() : [{ path }];
    found.push(...(await Promise.all(some.map(pickedBelow))));
  }
}

/** Return the files and folders that were dropped. @param {DataTransfer} dropped */
export async function pickedByDrop(dropped) {
  // The items can be read only during the event, so all are taken before the first wait.
  const entries = [...dropped.items].flatMap((item) => item.webkitGetAsEntry() ?? []);
  return (await Promise.all(entries.map(pickedBelow))).flat();
}

/**
 * Return which of the picked paths the volume has now.
 * @param {Target} target
 * @param {Picked[]} picked
 */
async function existingOf({ volume, folder }, picked) {
  /** @param {string} path @param {string} more @returns {Promise<api.VolumeFile[]>} */
  const list = (path, more) =>
    request("GET", `/volumes/${volume.id}/files?path=/${encodeURIComponent(path)}${more}`).then(
      (reply) => reply.items,
      (error) => (error.status === 404 ? [] : Promise.reject(error)),
    );
  /** @param {api.VolumeFile} file */
  const relative = (file) => file.path.replace(/^\//, "").slice(folder ? folder.length + 1 : 0);
  const tops = new Set(picked.map(({ path }) => path.split("/")[0]));
  let found = (await list(folder, "")).filter((file) => tops.has(relative(file)));
  for (const each of found.filter((file) => file.type === "directory")) {
    found = found.concat(await list(each.path.replace(/^\//, ""), "&recursive=1"));
  }
  const folders = new Set(found.filter((file) => file.type === "directory").map(relative));
  const clash = picked.find(({ path, file }) => file && folders.has(path));
  if (clash) throw new Error(`${clash.path} is a folder in the volume, so no file can replace it`);
  const paths = new Set(found.map(relative));
  return picked.filter(({ path }) => paths.has(path));
}

/**
 * Ask before files are replaced, and note for each existing path whether it is.
 * @param {Picked[]} existing @param {Map<Picked, boolean>} replaces @param {AbortSignal} signal
 * @returns {Promise<boolean>} Whether the person had to be asked.
 */
async function decide(existing, replaces, signal) {
  const open = existing.filter((each) => !replaces.has(each));
  const paths = open.filter((each) => each.file).map((each) => each.path);
  let isAgreed = false;
  if (paths.length) {
    isAgreed = await new Promise((answer, reject) => {
      signal.addEventListener("abort", () => reject(signal.reason));
      show({ question: { paths, answer } });
    });
    show({ question: undefined });
  }
  for (const each of open) replaces.set(each, isAgreed && !!each.file);
  return paths.length > 0;
}

/** @param {Target} target @param {Picked[]} picked @param {AbortSignal} signal */
async function put(target, picked, signal) {
  if (picked.length > FILES_MAX) throw new Error(`one upload takes ${count(FILES_MAX, "file")}`);
  const watcher = {
    signal,
    onProgress: (/** @type {number} */ done) => show({ done }),
    onBreak: (/** @type {boolean} */ isBroken) => show({ isBroken }),
  };
  /** @type {Map<Picked, boolean>} */
  const replaces = new Map();
  const wanted = () => picked.filter((each) => replaces.get(each) !== false);
  const look = async () =>
    decide(await patiently(() => existingOf(target, wanted()), watcher), replaces, signal);
  await look();
  const files = wanted().flatMap(({ file }) => file ?? []);
  const total = files.reduce((sum, file) => sum + file.size, 0);
  show({ text: `Reading ${count(files.length, "file")}`, done: 0, total });
  const digests = await digestsOf(files, watcher);
  show({ text: `Uploading ${count(files.length, "file")} to ${target.volume.name}`, done: 0 });
  await sendContents(digests, watcher);
  // Others may have written these paths while the content was on its way, or while we asked.
  while (await look());
  signal.throwIfAborted();
  const entries = wanted().map(({ path, file }) => ({
    path: [target.folder, path].filter(Boolean).join("/"),
    ...(file
      ? { digest: digests.get(file), size_bytes: file.size }
      : { kind: "dir", mode: FOLDER_MODE }),
  }));
  if (!entries.length) return 0;
  show({ text: "Making the new version", done: total, cancel: undefined });
  const body = { files: entries, force: [...replaces.values()].includes(true) };
  const key = newKey();
  await patiently(() => change("POST", `/volumes/${target.volume.id}/upload`, body, key), watcher);
  return wanted().filter((each) => each.file).length;
}

/** @param {Target} target @param {Picked[] | Promise<Picked[]>} picking */
export async function startUpload(target, picking) {
  const stop = new AbortController();
  upload.value = { text: "Looking at the files", cancel: () => stop.abort() };
  try {
    toast(`${await put(target, await picking, stop.signal)} uploaded`);
    upload.value = null;
  } catch (error) {
    const failure = { text: "The upload has failed", error: asAPIError(error) };
    upload.value = stop.signal.aborted ? null : failure;
  }
  changed(["state"]);
}

/** @param {NonNullable<Upload["question"]>} question */
function drawQuestion({ paths, answer }) {
  const more = paths.length > NAMES_SHOWN ? " and others" : "";
  return html`<div role="alert">
    <strong>The volume has ${count(paths.length, "file")} of this upload already:</strong>
    ${` ${paths.slice(0, NAMES_SHOWN).join(", ")}${more}. Earlier versions keep what is replaced.`}
    <div class="actions">
      <button data-once class="danger" onClick=${() => answer(true)}>Replace</button>
      <button data-once onClick=${() => answer(false)}>Skip</button>
    </div>
  </div>`;
}

export function UploadStatus() {
  if (!upload.value) return null;
  const { text, done = 0, total, isBroken, question, error, cancel } = upload.value;
  const progress = html`<div>
    <strong>${text}</strong>${total ? `: ${bytes(done)} of ${bytes(total)}` : ""}
    ${isBroken && html`<div role="status">The connection is broken. This goes on when it is back.</div>`}
    ${
      error
        ? html`<${Refused} error=${error} />`
        : html`<progress aria-label=${text}
      max=${total || 1} value=${done} />`
    }
  </div>`;
  return html`<section class="notes" aria-label="Upload">
    ${question ? drawQuestion(question) : progress}
    ${cancel && html`<button data-once onClick=${cancel}>Cancel upload</button>`}
    ${error && html`<button onClick=${() => (upload.value = null)}>Dismiss</button>`}
  </section>`;
}
