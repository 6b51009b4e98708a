// What pages show, kept fresh: one WebSocket says which topics changed, and what depends on them is asked for again.
import { signal, useEffect, useState } from "../vendor/preact.js";
import { asAPIError, EMPTY_REPLY, isSignedOut, request, socketURL } from "./api.js";

/**
 * @typedef {"state" | "work" | "metrics"} Topic
 * @typedef {{data: any, error: any, at: number, loading: boolean}} Shown
 */

/** "live", "connecting" or "off"; since when, in ms. */
export const connection = signal({ state: "connecting", since: Date.now() });

/** Why nothing new comes; empty while all is well, and for the first moments. */
export const lost = signal("");
export const NO_LEADER = "The cluster has no leader now";

const KEPT_MAX = 100;
const RETRY_MS = [250, 5_000];
const LOOK_MS = 2_000;
/** The host says something every two seconds: after so long it is gone, whatever the socket thinks. */
const SILENT_MS = 10_000;

/**
 * The new reply, in which everything that is equal to the last one is the same object: whoever drew it can
 * see that there is nothing to draw.
 * @param {any} old @param {any} now @returns {any}
 */
export function keep(old, now) {
  if (!old || !now || typeof old !== "object" || typeof now !== "object") return now;
  if (typeof now[0] === "number") return now.length === old.length && now.every((/** @type {number} */ value, /** @type {number} */ at) => value === old[at]) ? old : now;
  let same = Object.keys(old).length === Object.keys(now).length;
  const known = Array.isArray(now) && now[0]?.id && Array.isArray(old) ? new Map(old.map((each) => [each.id, each])) : null;
  for (const name of Object.keys(now)) {
    now[name] = keep(known ? known.get(now[name].id) : old[name], now[name]);
    same &&= now[name] === old[name];
  }
  return same ? old : now;
}

/** @param {any} error */
const isRefusal = (error) => error?.status === 403;

class Resource {
  /** @param {string} path @param {Topic[]} topics */
  constructor(path, topics) {
    this.path = path;
    this.topics = topics;
    this.users = 0;
    this.stale = true;
    this.busy = false;
    this.asking = Promise.resolve();
    /** The next reply must be newer than this time of a notice. Infinity asks for one that no other page shares. */
    this.noticedUs = Infinity;
    this.shown = signal(/** @type {Shown} */ ({ data: undefined, error: undefined, at: 0, loading: true }));
  }

  refresh() {
    if (this.busy) this.stale = true;
    else this.asking = this.ask();
  }

  /** Wait for a reply that the host makes after this moment. */
  async renew() {
    this.noticedUs = Infinity;
    const earlier = this.busy && this.asking;
    this.refresh();
    await earlier; // At its end, it begins the next request.
    await this.asking;
  }

  async ask() {
    this.busy = true;
    this.stale = false;
    const headers = this.noticedUs < Infinity ? { "Hostd-Noticed": String(this.noticedUs) } : undefined;
    this.noticedUs = 0;
    try {
      const data = keep(this.shown.peek().data, await request("GET", this.path, undefined, { headers }));
      this.shown.value = { data, error: undefined, at: Date.now(), loading: false };
    } catch (error) {
      const isEmpty = asAPIError(error).code === EMPTY_REPLY.code;
      if (isEmpty) setTimeout(() => this.users && this.refresh(), LOOK_MS);
      // What was there stays, with its age, unless the person may no longer see it.
      this.shown.value = { ...this.shown.peek(), ...(isRefusal(error) && { data: undefined }), error, loading: false };
    }
    this.busy = false;
    if (this.stale && this.users) this.refresh();
  }
}

/** @type {Map<string, Resource>} */
const resources = new Map();
/** @type {WebSocket | undefined} */
let socket;
let failures = 0;
let heard = Date.now();

/** Ask again for what depends on these topics; pages do it after their own changes. @param {Topic[]} topics */
export function changed(topics, noticedUs = Infinity) {
  for (const each of resources.values()) {
    if (!each.topics.some((topic) => topics.includes(topic))) continue;
    // A refusal is asked again when its page is opened, or after the person's own change, but not at each notice.
    if (noticedUs < Infinity && isRefusal(each.shown.peek().error)) continue;
    each.stale = true;
    each.noticedUs = Math.max(each.noticedUs, noticedUs);
    if (each.users) each.refresh();
  }
}

/** Bring the state and the work that the page shows up to date, without waiting for a notice. */
export function renewShown() {
  const shown = [...resources.values()].filter((each) => each.users && each.topics.some((topic) => topic !== "metrics"));
  return Promise.all(shown.map((each) => each.renew()));
}

function subscribe() {
  if (socket?.readyState !== WebSocket.OPEN) return;
  const topics = new Set();
  for (const each of resources.values()) if (each.users) each.topics.forEach((topic) => topics.add(topic));
  // A hidden tab costs the host nothing.
  socket.send(JSON.stringify({ topics: document.hidden ? [] : [...topics] }));
}

/** Connect, and go on doing so. */
export function connect() {
  const made = (socket = new WebSocket(socketURL("/live")));
  heard = Date.now();
  made.onopen = () => {
    failures = 0;
    connection.value = { state: "live", since: Date.now() };
    lost.value = "";
    subscribe();
  };
  made.onmessage = (event) => {
    heard = Date.now();
    const notice = JSON.parse(event.data);
    changed(notice.changed, notice.at_us);
  };
  made.onclose = again;
}

function again() {
  if (connection.peek().state === "live") connection.value = { state: "connecting", since: heard };
  const most = Math.min(RETRY_MS[1], RETRY_MS[0] * 2 ** failures++);
  setTimeout(connect, RETRY_MS[0] + Math.random() * most);
}

/** Give up a connection on which nothing comes, and say what is wrong when that lasts. */
async function look() {
  if (document.hidden || !socket || Date.now() - connection.peek().since < LOOK_MS) return;
  if (Date.now() - heard > SILENT_MS) {
    socket.onclose = socket.onopen = null;
    socket.close();
    again();
  }
  if (connection.peek().state === "live") return;
  const answers = await fetch("/healthz", { signal: AbortSignal.timeout(LOOK_MS) }).then((reply) => reply.ok, () => false);
  // A host also refuses the connection when the session has ended, which this request finds out.
  if (answers) await request("GET", "/session", undefined, { timeoutMs: LOOK_MS }).catch(() => {});
  if (connection.peek().state !== "live" && !isSignedOut.peek()) lost.value = answers ? NO_LEADER : "This host does not answer";
}
setInterval(look, LOOK_MS);
document.addEventListener("visibilitychange", () => ((heard = Date.now()), subscribe()));

/**
 * The reply of a GET route, asked for again whenever one of the topics changes.
 * @param {string | null} path below /api/v1; null: nothing
 * @param {...Topic} topics
 * @returns {Shown}
 */
export function useResource(path, ...topics) {
  const [, redraw] = useState(0);
  const key = path ?? "";
  if (path && !resources.has(path)) {
    for (const [old, each] of resources) if (resources.size >= KEPT_MAX && !each.users) resources.delete(old);
    resources.set(path, new Resource(path, topics));
  }
  const resource = resources.get(key);
  useEffect(() => {
    if (!resource) return;
    resource.users++;
    if (resource.stale) resource.refresh();
    subscribe();
    const end = resource.shown.subscribe(() => redraw((n) => n + 1));
    return () => {
      end();
      resource.users--;
      resource.stale = true;
      resource.noticedUs = Infinity;
      subscribe();
    };
  }, [key]);
  return resource?.shown.value ?? { data: undefined, error: undefined, at: 0, loading: false };
}
