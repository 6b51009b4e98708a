// All calls: the newest stay fresh, older ones are loaded when they are reached.
import { html, useEffect, useMemo, useRef, useState } from "../vendor/preact.js";
import { PRIVATE } from "../lib/access.js";
import { request } from "../lib/api.js";
import { digits, duration } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { ofOwner, OwnerFilter } from "../lib/owners.js";
import { Ago, Empty, Loaded, Page, State, Tabs } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
import { Table, OWNER } from "../lib/table.js";
import { Timeline } from "../lib/timeline.js";

const STATES = ["queued", "running", "succeeded", "failed", "cancelled"];
const TONES = /** @type {Record<string, string>} */ ({ queued: "--phase-wait", running: "--phase-start", failed: "--bad", cancelled: "--phase-wait" });
const FRESH = 200;
const OLDER = 1_000;

/** @param {any} call */
const took = (call) => (call.finished_at_us ? call.finished_at_us - call.created_at_us : undefined);

/** Why it waits or has failed. The host leaves that out of a colleague's private call. @param {any} call */
export const whyOf = (call) => call.error?.detail || call.why || (call.state === "failed" ? PRIVATE : "");

const COLUMNS = [
  { name: "Call", by: (/** @type {any} */ call) => call.function, of: (/** @type {any} */ call) => html`<a href=${`/calls/${call.id}`}>${call.function}</a>` },
  { name: "Id", wide: true, grow: true, by: (/** @type {any} */ call) => call.id, of: (/** @type {any} */ call) => html`<span class="mono">${call.id}</span>` },
  OWNER,
  { name: "State", by: (/** @type {any} */ call) => call.state, of: (/** @type {any} */ call) => html`<${State} state=${call.state} />` },
  { name: "Version", wide: true, right: true, by: (/** @type {any} */ call) => call.version ?? 0, of: (/** @type {any} */ call) => String(call.version ?? "–") },
  { name: "Start", wide: true, by: (/** @type {any} */ call) => call.start ?? "", of: (/** @type {any} */ call) => call.start ?? "–" },
  { name: "Inputs", right: true, by: (/** @type {any} */ call) => call.inputs_total, of: (/** @type {any} */ call) => (call.inputs_total > 1 ? `${call.inputs_done} of ${call.inputs_total}` : "1") },
  { name: "Waited", wide: true, right: true, by: (/** @type {any} */ call) => call.phases_us.queue ?? 0, of: (/** @type {any} */ call) => duration(call.phases_us.queue) },
  { name: "Took", right: true, by: (/** @type {any} */ call) => took(call) ?? Infinity, of: (/** @type {any} */ call) => duration(took(call)) },
  { name: "Begun", right: true, by: (/** @type {any} */ call) => call.created_at_us, of: (/** @type {any} */ call) => html`<${Ago} at=${call.created_at_us} />` },
];

export default function Calls() {
  const [state, name, tab] = [query("state"), query("function"), query("tab", "list")];
  const asked = new URLSearchParams({ ...(state && { state }), ...(name && { function: name }) }).toString();
  const options = [state && ` --state ${state}`, name && ` --function ${name}`].filter(Boolean).join("");
  return html`<${Page} title="Calls" command=${`hostctl calls list${options}`}>
    <div class="toolbar">
      <input type="search" placeholder="Name of a function" aria-label="Name of a function" value=${name} onInput=${(/** @type {any} */ e) => setQuery({ function: e.target.value })} />
      <select aria-label="State" value=${state} onChange=${(/** @type {any} */ event) => setQuery({ state: event.target.value })}>
        <option value="">Any state</option>${STATES.map((each) => html`<option selected=${each === state}>${each}</option>`)}
      </select>
      <${OwnerFilter} />
    </div>
    <${Tabs} tabs=${[["list", "List"], ["timeline", "Timeline"]]} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
    <${Found} key=${asked} asked=${asked} tab=${tab} />
  <//>`;
}

/** @param {{asked: string, tab: string}} props */
function Found({ asked, tab }) {
  const fresh = useResource(`/calls?limit=${FRESH}${asked && `&${asked}`}`, "work");
  const [older, setOlder] = useState({ items: /** @type {any[]} */ ([]), cursor: /** @type {string | null | undefined} */ (undefined), busy: false });
  const calls = useMemo(() => {
    const known = new Set((fresh.data?.items ?? []).map((/** @type {any} */ each) => each.id));
    return [...(fresh.data?.items ?? []), ...older.items.filter((each) => !known.has(each.id))];
  }, [fresh.data, older.items]);
  const next = older.cursor === undefined ? fresh.data?.next_cursor : older.cursor;
  const more = async () => {
    if (older.busy || !next) return;
    setOlder({ ...older, busy: true });
    const reply = await request("GET", `/calls?limit=${OLDER}&cursor=${encodeURIComponent(next)}${asked && `&${asked}`}`);
    // What was fresh until now would be lost between both lists.
    const begun = older.cursor === undefined ? fresh.data.items.filter((/** @type {any} */ each) => each.finished_at_us) : older.items;
    setOlder({ items: [...begun, ...reply.items], cursor: reply.next_cursor, busy: false });
  };
  const wanted = ofOwner(calls);
  const empty = asked ? html`<${Empty} title="No call is like that" />` : html`<${Empty} title="No calls yet" command="hostctl run your_app.py">Each call of a function is listed here, with where its time went.<//>`;
  return html`<${Loaded} of=${fresh}>${() => !calls.length ? empty : html`
    ${tab === "timeline" ? html`<${Timeline} bars=${wanted.map(bar)} />` : html`<${Table} rows=${wanted} columns=${COLUMNS} name="calls" id=${(/** @type {any} */ call) => call.id} />`}
    ${next ? html`<${More} load=${more} busy=${older.busy} count=${wanted.length} auto=${tab === "list"} />` : null}`}<//>`;
}

/** @param {any} call */
const bar = (call) => ({ id: call.id, lane: call.function, text: `${call.function} ${call.state}`, from: call.created_at_us, to: call.finished_at_us ?? Date.now() * 1e3, tone: TONES[call.state] ?? (call.start === "cold" ? "--phase-code" : "--phase-run") });

/** Loads older calls when it comes into sight. @param {{load: () => void, busy: boolean, count: number, auto: boolean}} props */
function More({ load, busy, count, auto }) {
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => {
    const watch = new IntersectionObserver((seen) => auto && seen.some((each) => each.isIntersecting) && load(), { rootMargin: "600px" });
    if (place.current) watch.observe(place.current);
    return () => watch.disconnect();
  });
  return html`<p ref=${place} class="muted">${digits(count)} calls are shown. <button class="quiet" disabled=${busy} onClick=${load}>${busy ? "Loading" : "Show older ones"}</button></p>`;
}
