// Requests to the API of this host. Errors are problem documents (RFC 9457), with a code and a
// hint.
import { signal } from "../vendor/preact.js";
import { toast } from "./toast.js";

/**
 * @typedef {object} Problem
 * @property {string} code
 * @property {string} detail
 * @property {number} status It is 0 if no host has answered.
 * @property {string | null} [hint]
 * @property {string} [field] The place in the request's body, such as `people[0].name`.
 * @property {string} [option] The option of `hostctl` that the problem is about.
 */

export class APIError extends Error {
  /** @param {Problem} problem */
  constructor(problem) {
    super(problem.detail);
    this.code = problem.code;
    this.hint = problem.hint ?? "";
    this.status = problem.status;
    this.field = problem.field ?? (problem.option ? `--${problem.option}` : "");
  }
}

/** Return whatever was thrown as an APIError. @param {unknown} thrown */
export function asAPIError(thrown) {
  if (thrown instanceof APIError) return thrown;
  const detail = thrown instanceof Error ? thrown.message : String(thrown);
  return new APIError({ code: "invalid", detail, status: 0 });
}

/** Show an error that has no other place. @param {unknown} thrown */
export function toastError(thrown) {
  const { message, hint } = asAPIError(thrown);
  toast(message, { hint, tone: "bad" });
}

/** It turns true when the host no longer knows this browser. */
export const isSignedOut = signal(false);

const STALE_NOTICE_EVERY_MS = 12_000;
let staleNoticeAt = 0;

/** Say so when a host has answered from its own copy of the state. @param {Response} response */
function noteIfStale(response) {
  const warning = response.headers.get("Hostd-Warning") ?? "";
  if (!warning.includes("may be out of date")) return;
  if (Date.now() - staleNoticeAt < STALE_NOTICE_EVERY_MS) return;
  staleNoticeAt = Date.now();
  toast(warning, { tone: "bad" });
}

const READ_TIMEOUT_MS = 30_000;
// A garbage collection, a backup or a snapshot takes longer with every file.
const CHANGE_TIMEOUT_MS = 3_600_000;
/** The pauses before a change whose answer was lost is sent again. */
const REPEAT_AFTER_MS = [300, 1_000, 2_000];

export const EMPTY_REPLY = { code: "empty_reply", detail: "the host's reply has arrived empty" };

/** @param {number} ms */
export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** @param {string} detail @param {string} hint */
export const noAnswer = (detail = "the host does not answer", hint = "is its daemon running?") =>
  new APIError({ code: "unreachable", detail, hint, status: 0 });

/**
 * Send a request, and return the decoded reply.
 * @param {string} method
 * @param {string} path It lies below /api/v1.
 * @param {unknown} [body] It is sent as JSON.
 * @param {{timeoutMs?: number, headers?: Record<string, string>, keepsNumbers?: boolean}} [options]
 */
export async function request(method, path, body, { timeoutMs, headers, keepsNumbers } = {}) {
  let response, text;
  try {
    response = await fetch("/api/v1" + path, {
      method,
      headers: body === undefined ? headers : { ...headers, "Content-Type": "application/json" },
      body: body === undefined ? undefined : JSON.stringify(body),
      signal: AbortSignal.timeout(
        timeoutMs ?? (method === "GET" ? READ_TIMEOUT_MS : CHANGE_TIMEOUT_MS),
      ),
    });
    text = response.ok ? await response.text() : "";
  } catch (error) {
    if (!(error instanceof DOMException && error.name === "TimeoutError")) throw noAnswer();
    throw new APIError({
      code: "timed_out",
      detail: "the host has not answered in time",
      status: 0,
    });
  }
  noteIfStale(response);
  if (!response.ok) throw new APIError(await problemOf(response));
  // Every read has a body. Chromium has been seen to hand over a reply without it.
  if (!text && method === "GET") throw new APIError({ ...EMPTY_REPLY, status: 0 });
  if (!text) return null;
  return keepsNumbers ? parseExactly(text) : JSON.parse(text);
}

/**
 * Parse JSON so that `JSON.stringify` writes each number as it was spelled. JavaScript's own
 * numbers would turn 1.0 into 1, and round large integers.
 * @param {string} text
 */
export function parseExactly(text) {
  const { rawJSON } = /** @type {JSON & {rawJSON: (text: string) => unknown}} */ (JSON);
  /** @param {string} _ @param {unknown} value @param {{source: string}} [context] */
  const keepNumber = (_, value, context) =>
    typeof value === "number" && context ? rawJSON(context.source) : value;
  return JSON.parse(text, keepNumber);
}

/** Return 26 digits that no other request has. As in hostd's ids, the time comes first. */
export function newKey() {
  const alphabet = "0123456789abcdefghjkmnpqrstvwxyz";
  const time = [...Date.now().toString(32).padStart(10, "0")].map((each) => parseInt(each, 32));
  const random = crypto.getRandomValues(new Uint8Array(16));
  return [...time, ...random].map((value) => alphabet[value % 32]).join("");
}

/** Return whether a change may have been made despite this error. @param {APIError} error */
export const isOutcomeUnknown = ({ code }) =>
  ["unreachable", "timed_out", "unexpected"].includes(code);

/**
 * Send a change, and repeat it if its answer is lost. It takes effect once for each key.
 * @param {string} method @param {string} path @param {unknown} [body]
 */
export async function change(method, path, body, key = newKey()) {
  for (let attempt = 0; ; attempt++) {
    try {
      return await request(method, path, body, { headers: { "Idempotency-Key": key } });
    } catch (error) {
      if (asAPIError(error).code !== "unreachable" || !REPEAT_AFTER_MS[attempt]) throw error;
      await pause(REPEAT_AFTER_MS[attempt]);
    }
  }
}

/** @param {Response} response @returns {Promise<Problem>} */
export async function problemOf(response) {
  const { status } = response;
  if (status === 401) isSignedOut.value = true;
  try {
    return await response.json();
  } catch {
    return { code: "unexpected", detail: `the host answered ${status}`, status };
  }
}

/** Return the address of a WebSocket route. @param {string} path It lies below /api/v1. */
export const socketURL = (path) =>
  `${location.protocol === "https:" ? "wss" : "ws"}://${location.host}/api/v1${path}`;
