// Sends the content of files to the lab's store. A large file goes on where a broken connection
// has left it, and no file is ever held in memory as a whole.
import {
  APIError,
  asAPIError,
  isOutcomeUnknown,
  noAnswer,
  pause,
  problemOf,
  request,
} from "./api.js";

const SLICE_BYTES = 4 * 2 ** 20;
/** Files up to this size go in groups, because each request costs the host a sync of its disk. */
const SMALL_BYTES = 2 ** 20;
const GROUP_BYTES = 16 * 2 ** 20;
const GROUP_FILES = 1_000;
/** A connection that has taken no byte for so long is given up for a new one. */
const SILENT_MS = 20_000;
const AGAIN_MS = 2_000;

/** @typedef {{digest: string, file: File}} Content */
/**
 * @typedef {object} Watcher
 * @property {AbortSignal} signal
 * @property {(bytes: number) => void} onProgress It gets the bytes that are done so far.
 * @property {(isBroken: boolean) => void} onBreak
 */

/** @param {File} file @param {number} start @param {number} end */
async function bytesOf(file, start, end) {
  try {
    return new Uint8Array(await file.slice(start, end).arrayBuffer());
  } catch {
    throw new Error(`${file.name} cannot be read, or has changed since you picked it`);
  }
}

/** Return the name of each file's content. @param {File[]} files @param {Watcher} watcher */
export async function digestsOf(files, { signal, onProgress }) {
  // The browser's own SHA-256 takes only whole files.
  const { sha256 } = await import("../vendor/sha256.js");
  /** @type {Map<File, string>} */
  const digests = new Map();
  let done = 0;
  for (const file of files) {
    const hash = sha256.create();
    for (let start = 0; start < file.size; start += SLICE_BYTES) {
      signal.throwIfAborted();
      const slice = await bytesOf(file, start, start + SLICE_BYTES);
      hash.update(slice);
      onProgress((done += slice.length));
    }
    const hex = Array.from(hash.digest(), (byte) => byte.toString(16).padStart(2, "0"));
    digests.set(file, `sha256:${hex.join("")}`);
  }
  return digests;
}

/**
 * Repeat a step until a host answers it, or until the person gives up.
 * @template T @param {() => Promise<T>} step @param {Watcher} watcher
 */
export async function patiently(step, { signal, onBreak }) {
  for (;;) {
    signal.throwIfAborted();
    try {
      const result = await step();
      onBreak(false);
      return result;
    } catch (error) {
      signal.throwIfAborted();
      const { code, status } = asAPIError(error);
      // A proxy's refusal of a large body has no problem document, and would be repeated for ever.
      if (!isOutcomeUnknown(asAPIError(error)) || (code === "unexpected" && status < 500))
        throw error;
      onBreak(true);
      await pause(AGAIN_MS);
    }
  }
}

/**
 * Send a body. Only XMLHttpRequest tells how much of it has gone.
 * @param {string} method @param {string} path @param {Blob} body
 * @param {AbortSignal} signal @param {(bytes: number) => void} onProgress
 */
async function send(method, path, body, signal, onProgress) {
  const sending = new XMLHttpRequest();
  const abort = () => sending.abort();
  let timer = setTimeout(abort, SILENT_MS);
  sending.upload.onprogress = ({ loaded }) => {
    clearTimeout(timer);
    // After the last byte, the host may need long to copy the file to other hosts.
    if (loaded < body.size) timer = setTimeout(abort, SILENT_MS);
    onProgress(loaded);
  };
  signal.addEventListener("abort", abort);
  await new Promise((resolve) => {
    sending.onloadend = resolve;
    sending.open(method, `/api/v1${path}`);
    sending.send(body);
  });
  clearTimeout(timer);
  signal.removeEventListener("abort", abort);
  const { status, responseText } = sending;
  if (!status) throw noAnswer();
  if (status >= 300) throw new APIError(await problemOf(new Response(responseText, { status })));
}

/** Divide contents into requests. @param {Content[]} contents */
function requestsOf(contents) {
  const large = contents.filter(({ file }) => file.size > SMALL_BYTES).map((each) => [each]);
  /** @type {Content[][]} */
  const groups = [];
  let size = Infinity;
  for (const each of contents.filter(({ file }) => file.size <= SMALL_BYTES)) {
    if (size >= GROUP_BYTES || groups.at(-1)?.length === GROUP_FILES) {
      groups.push([]);
      size = 0;
    }
    groups.at(-1)?.push(each);
    size += each.file.size;
  }
  return [...groups, ...large];
}

/** @param {Content[]} contents */
const sizeOf = (contents) => contents.reduce((sum, { file }) => sum + file.size, 0);

/** @param {Content[]} group @param {AbortSignal} signal @param {(bytes: number) => void} tell */
async function sendOnce(group, signal, tell) {
  const [{ digest, file }] = group;
  if (file.size > SMALL_BYTES) {
    /** @type {api.UnfinishedUpload} */
    const { size_bytes: offset } = await request("GET", `/blobs/${digest}/unfinished`);
    const path = `/blobs/${digest}?offset=${offset}`;
    return send("PUT", path, file.slice(offset), signal, (bytes) => tell(offset + bytes));
  }
  const parts = group.flatMap((each) => [
    JSON.stringify({ digest: each.digest, size_bytes: each.file.size }) + "\n",
    each.file,
  ]);
  const size = sizeOf(group);
  return send("POST", "/blobs", new Blob(parts), signal, (bytes) => tell(Math.min(bytes, size)));
}

/**
 * Send what the store lacks of these files.
 * @param {Map<File, string>} digests
 * @param {Watcher} watcher
 */
export async function sendContents(digests, watcher) {
  const all = [...digests].map(([file, digest]) => ({ file, digest }));
  const byDigest = new Map(all.map((each) => [each.digest, each]));
  const ask = () => request("POST", "/blobs/missing", { digests: [...byDigest.keys()] });
  /** @type {api.MissingReply} */
  const { missing } = await patiently(ask, watcher);
  const wanted = missing.flatMap((digest) => byDigest.get(digest) ?? []);
  let done = sizeOf(all) - sizeOf(wanted);
  for (const group of requestsOf(wanted)) {
    /** @param {number} bytes */
    const tell = (bytes) => {
      watcher.onBreak(false);
      watcher.onProgress(done + bytes);
    };
    /** A file that has changed on disk fails as the network does. @param {unknown} error */
    const explain = async (error) => {
      for (const { file } of group) await bytesOf(file, 0, 1);
      throw error;
    };
    await patiently(() => sendOnce(group, watcher.signal, tell).catch(explain), watcher);
    done += sizeOf(group);
  }
}
