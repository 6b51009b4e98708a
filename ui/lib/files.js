// Folders and files of whatever has them, with a look at small ones. All content is shown as text, or as a picture.
import { html, useEffect, useState } from "../vendor/preact.js";
import { problemOf } from "./api.js";
import { tableOf } from "./csv.js";
import { bytes } from "./fmt.js";
import { useResource } from "./live.js";
import { Ago, Loaded } from "./page.js";
import { query, setQuery, visit } from "./router.js";
import { Table } from "./table.js";

const PREVIEW_MAX = 256 * 1024;
const PICTURE_MAX = 8 * 2 ** 20;
const ROWS_MAX = 101;
/** What may separate the cells of a table, by the file's ending. */
const MARKS = new Map([["csv", [";", ",", "\t", "|"]], ["tsv", ["\t"]]]);
/** Types that cannot hold scripts. */
const PICTURES = /** @type {Record<string, string>} */ ({ png: "image/png", jpg: "image/jpeg", jpeg: "image/jpeg", gif: "image/gif", webp: "image/webp" });

/** @param {string} name */
const ending = (name) => name.toLowerCase().split(".").at(-1) ?? "";

/**
 * Return what changes with a listed file's content.
 * @param {{path: string, tag?: string, size_bytes: number, mtime_ns?: number, modified_at_us?: number}[] | undefined} files @param {string} path
 */
export function revisionOf(files, path) {
  const file = files?.find((each) => each.path === path);
  return file && [file.tag, file.size_bytes, file.mtime_ns, file.modified_at_us].join();
}

/** Folders as links to each other. @param {{path: string, root: string, go: (path: string) => void, children?: any}} props */
export function Folders({ path, root, go, children }) {
  const parts = path.split("/").filter(Boolean);
  return html`<nav class="toolbar folders" aria-label="Folders">
    <button class="link-like" onClick=${() => go("/")}>${root}</button>
    ${parts.map((part, at) => html`${at || root !== "/" ? html`<span class="muted">/</span>` : null}<button class="link-like" onClick=${() => go("/" + parts.slice(0, at + 1).join("/"))}>${part}</button>`)}
    ${children}
  </nav>`;
}

/**
 * The files of a container or sandbox. @param {{base: string}} props base: of its routes "directory" and "file", below /api/v1
 */
export function Files({ base }) {
  const path = query("path", "/");
  const file = query("file");
  // While a file is open, the listing is kept fresh, since it tells when that has changed.
  const listing = `${base}/directory?path=${encodeURIComponent(path)}`;
  const shown = useResource(listing);
  const watched = useResource(file ? `${listing}#watched` : null, "metrics").data;
  const address = (/** @type {string} */ of) => `${base}/file?path=${encodeURIComponent(of)}`;
  const columns = [
    { name: "Name", grow: true, by: (/** @type {any} */ each) => each.name, of: (/** @type {any} */ each) => each.kind === "dir" ? html`<button class="link-like" onClick=${() => visit({ path: each.path, file: null })}>${each.name}/</button>`
      : each.kind === "file" ? html`<button class="link-like" onClick=${() => setQuery({ file: each.path })}>${each.name}</button>` : html`<span class="muted">${each.name}</span>` },
    { name: "Size", right: true, by: (/** @type {any} */ each) => each.size_bytes, of: (/** @type {any} */ each) => (each.kind === "file" ? bytes(each.size_bytes) : "–") },
    { name: "Changed", right: true, by: (/** @type {any} */ each) => each.modified_at_us, of: (/** @type {any} */ each) => html`<${Ago} at=${each.modified_at_us} />` },
  ];
  return html`<${Folders} path=${path} root="/" go=${(/** @type {string} */ to) => visit({ path: to, file: null })} />
    ${file ? html`<${Preview} name=${file} revision=${revisionOf((watched ?? shown.data)?.items, file)} path=${address(file)} close=${() => setQuery({ file: null })} />` : null}
    <${Loaded} of=${shown}>${(/** @type {any} */ data) => html`<${Table} rows=${data.items} columns=${columns} name="files" id=${(/** @type {any} */ each) => each.path} />`}<//>`;
}

/**
 * The beginning of a file: text, a table, a picture, or bytes.
 * @param {{name: string, path: string, revision?: string, close: () => void}} props path: what gives its content, below /api/v1; revision: the file is read again when this changes
 */
export function Preview({ name, path, revision, close }) {
  const [found, setFound] = useState(/** @type {any} */ (null));
  useEffect(() => {
    const stop = new AbortController();
    setFound(null);
    look(name, path, stop.signal).then(setFound, (error) => stop.signal.aborted || setFound({ problem: error.message }));
    return () => stop.abort();
  }, [path, revision]);
  return html`<section class="preview panel" aria-label=${`Preview of ${name}`}>
    <header><strong>${name.split("/").at(-1)}</strong> ${found?.note ? html`<span class="muted">${found.note}</span>` : null}
      <a class="button" href=${`/api/v1${path}`} download=${name.split("/").at(-1)}>Download</a><button class="quiet" onClick=${close}>Close</button></header>
    ${!found ? html`<div class="waiting" role="status" aria-label="Loading"></div>` : found.problem ? html`<p class="muted">${found.problem}</p>` : found.picture ? html`<img src=${found.picture} alt=${name} />`
      : found.table ? html`<div class="table-frame" tabindex="0" role="region" aria-label=${name}><table>${found.table.map((/** @type {string[]} */ row, /** @type {number} */ at) => html`<tr>${row.map((cell) => (at ? html`<td>${cell}</td>` : html`<th>${cell}</th>`))}</tr>`)}</table></div>`
      : html`<pre class="text" tabindex="0">${found.text}</pre>`}
  </section>`;
}

/** @param {string} name @param {string} path @param {AbortSignal} signal */
export async function look(name, path, signal) {
  const response = await fetch(`/api/v1${path}`, { signal });
  if (!response.ok) throw new Error((await problemOf(response)).detail);
  const media = PICTURES[ending(name)];
  const { data, isWhole } = await beginning(response, media ? PICTURE_MAX : PREVIEW_MAX);
  const note = isWhole ? bytes(data.length) : `the first ${bytes(data.length)}`;
  if (media) return isWhole ? { note, picture: await asAddress(new Blob([data], { type: media })) } : { problem: "This picture is too large to be shown here." };
  const marks = MARKS.get(ending(name));
  const isWide = marks && data[0] === 0xff && data[1] === 0xfe;
  if (!isWide && data.subarray(0, 8_000).includes(0)) return { note, text: hex(data.subarray(0, 4_096)) };
  if (!marks) return { note, text: new TextDecoder().decode(data) };
  return { note, table: tableOf(new TextDecoder(isWide ? "utf-16le" : "utf-8").decode(data), marks, ROWS_MAX) };
}

/** @param {Response} response @param {number} most */
async function beginning(response, most) {
  const reader = /** @type {ReadableStream<Uint8Array>} */ (response.body).getReader();
  const data = new Uint8Array(most);
  let size = 0;
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return { data: data.slice(0, size), isWhole: true };
    data.set(value.subarray(0, most - size), size);
    size += value.length;
    if (size > most) return reader.cancel(), { data, isWhole: false };
  }
}

/** A picture as the policy of the page allows it. @param {Blob} blob @returns {Promise<string>} */
const asAddress = (blob) => new Promise((done, fail) => {
  const reader = new FileReader();
  reader.onload = () => done(/** @type {string} */ (reader.result));
  reader.onerror = () => fail(reader.error);
  reader.readAsDataURL(blob);
});

/** As hexdump -C shows it. @param {Uint8Array} data */
function hex(data) {
  const lines = [];
  for (let at = 0; at < data.length; at += 16) {
    const row = [...data.subarray(at, at + 16)];
    const words = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    lines.push(`${at.toString(16).padStart(8, "0")}  ${words.padEnd(48)} ${row.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : ".")).join("")}`);
  }
  return lines.join("\n");
}
