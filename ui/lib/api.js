// Requests to the API of this host. Errors are problem documents (RFC 9457) and carry code and hint.

import { toast } from "./toast.js";

/** @typedef {{code: string, detail: string, hint?: string | null, status: number}} Problem */

export class APIError extends Error {
  /** @param {Problem} problem */
  constructor(problem) {
    super(problem.detail);
    this.code = problem.code;
    this.hint = problem.hint ?? "";
    this.status = problem.status;
  }
}

const STALE_NOTICE_EVERY_MS = 12_000;
let staleNoticeAt = 0;

/**
 * Says so when a host has answered from its own copy of the state.
 * @param {Response} response
 */
function noteIfStale(response) {
  const warning = response.headers.get("Hostd-Warning") ?? "";
  if (!warning.includes("may be out of date") || Date.now() - staleNoticeAt < STALE_NOTICE_EVERY_MS) return;
  staleNoticeAt = Date.now();
  toast(warning, { tone: "bad" });
}

const READ_TIMEOUT_MS = 30_000;
// A garbage collection, a backup or a snapshot takes longer with every file.
const CHANGE_TIMEOUT_MS = 3_600_000;

/**
 * @param {string} method
 * @param {string} path below /api/v1
 * @param {unknown} [body] sent as JSON
 * @param {number} [timeoutMs] for routes that wait for something
 * @param {Record<string, string>} [headers]
 * @returns {Promise<any>} the decoded reply
 */
export async function request(method, path, body, timeoutMs = method === "GET" ? READ_TIMEOUT_MS : CHANGE_TIMEOUT_MS, headers = {}) {
  let response;
  try {
    response = await fetch("/api/v1" + path, {
      method,
      headers: body === undefined ? headers : { ...headers, "Content-Type": "application/json" },
      body: body === undefined ? undefined : JSON.stringify(body),
      signal: AbortSignal.timeout(timeoutMs),
    });
  } catch (error) {
    if (method !== "GET" && error instanceof DOMException && error.name === "TimeoutError") {
      const hint = "it may still make the change; reload the page before you try again";
      throw new APIError({ code: "unreachable", detail: "the host has not answered in time", hint, status: 0 });
    }
    throw new APIError({ code: "unreachable", detail: "the host does not answer", hint: "is its daemon running?", status: 0 });
  }
  noteIfStale(response);
  if (response.ok) return response.status === 204 ? null : response.json();
  throw new APIError(await problemOf(response));
}

/** @param {Response} response @returns {Promise<Problem>} */
export async function problemOf(response) {
  try {
    return await response.json();
  } catch {
    return { code: "unexpected", detail: `the host answered ${response.status}`, status: response.status };
  }
}

/** The address of a WebSocket route. @param {string} path below /api/v1 */
export const socketURL = (path) => `${location.protocol === "https:" ? "wss" : "ws"}://${location.host}/api/v1${path}`;
