// The start page: one's own work; then free GPUs, the queue, what the hosts do, and what happened last.
import { html, useRef } from "../vendor/preact.js";
import { PRIVATE } from "../lib/access.js";
import { Chart } from "../lib/chart.js";
import { bytes, count, digits, duration } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { MyWork } from "../lib/my_work.js";
import { Ago, Empty, Loaded, Meter, Page, State, useSight } from "../lib/page.js";
import { useProblems } from "../lib/problems.js";
import { query, setQuery } from "../lib/router.js";
import { refusal } from "../lib/session.js";
import { Table } from "../lib/table.js";
import { whyOf } from "./calls.js";
import { isFree } from "./gpus.js";
import { stateOf } from "./hosts.js";
import { WAITING } from "./queue.js";

const DISK_FULL = 0.85;
/** So much of what needs attention is seen at once. */
const FIRST = 5;
const TAB_OF_CHECK = new Map([["settings", "settings"], ["content", "storage"], ["backup", "storage"]]);

// Each part has its own data: what arrives draws that part alone.

export default function Overview() {
  // Those who can mend the lab see its problems first.
  const attention = html`<${Attention} />`;
  const [above, below] = refusal("operator") ? [null, attention] : [attention, null];
  return html`<${Page} title="My work" command="hostctl status" actions=${html`<a class="button" href="/welcome">First steps</a>`}>
    ${above}<${MyWork} /><h2 class="part">The lab</h2>${below}<${Now} /><${Waiting} /><${History} /><h2>Hosts</h2><${Machines} /><${Calls} /><//>`;
}

/** @param {any[]} items @param {(item: any) => number} value */
const sum = (items, value) => items.reduce((total, item) => total + value(item), 0);

function Now() {
  const hosts = useResource("/hosts", "metrics", "state");
  const work = useResource("/metrics", "metrics").data?.series;
  const gpus = useResource(hosts.data?.items.some((/** @type {any} */ host) => host.usage?.gpus.length) ? "/gpus" : null, "work", "metrics").data?.items;
  const [running, queued] = ["running", "queued"].map((state) => useResource(`/jobs?state=${state}&limit=1`, "metrics").data?.total ?? 0);
  const now = (/** @type {string} */ name) => digits(work?.[name].at(-1) ?? 0);
  return html`<${Loaded} of=${hosts}>${(/** @type {any} */ { items }) => {
    const use = items.map((/** @type {any} */ host) => host.usage).filter(Boolean);
    const up = items.filter((/** @type {any} */ host) => host.is_connected).length;
    const memory = sum(use, (each) => each.memory_bytes);
    const tiles = [
      ...(gpus ? [[digits(gpus.filter(isFree).length), `of ${count(gpus.length, "GPU")} free`, "/gpus"]] : []),
      [digits(running), `${running === 1 ? "job" : "jobs"} running, ${digits(queued)} waiting`, "/queue"],
      [now("inputs_running"), "inputs running", "/calls?state=running"],
      [now("inputs_queued"), "inputs waiting", "/calls?state=queued"],
      [now("containers"), "containers", "/containers"],
      [digits(sum(use, (each) => each.cpu_used)), `of ${digits(sum(use, (each) => each.cpu_count))} CPUs busy`, "/hosts"],
      [bytes(memory - sum(use, (each) => each.memory_free_bytes)), `of ${bytes(memory)} RAM`, "/hosts"],
      [String(up), `of ${count(items.length, "host")} up`, "/hosts"],
    ];
    return html`<div class="tiles now">${tiles.map(([figure, text, to]) => html`<a class="tile" href=${to}><strong>${figure}</strong><span>${text}</span></a>`)}</div>`;
  }}<//>`;
}

/** What somebody should look at; nothing is drawn while all is well. */
function Attention() {
  const hosts = useResource("/hosts", "metrics", "state").data?.items ?? [];
  const checks = useResource("/cluster/check", "state").data?.items ?? [];
  const calls = useResource("/calls?limit=200", "work").data?.items ?? [];
  const problems = useProblems();
  const isTold = (/** @type {any} */ call) => problems.some((each) => each.id === call.function_id);
  const found = [
    ...problems.map((each) => ["bad", each.id.startsWith("fc-") ? `/schedules/${each.id}` : `/apps/${each.app_id}`, each.function, each.text]),
    ...hosts.filter((/** @type {any} */ host) => !host.is_connected).map((/** @type {any} */ host) => ["bad", `/hosts/${host.id}`, host.name, "cannot be reached"]),
    ...hosts.filter((/** @type {any} */ { usage }) => usage && usage.disk_free_bytes < (1 - DISK_FULL) * usage.disk_bytes).map((/** @type {any} */ host) => ["wait", `/hosts/${host.id}?tab=store`, host.name, `has ${bytes(host.usage.disk_free_bytes)} of disk left`]),
    // One host alone cannot be safe: that is a first step, no news. A member can do nothing about a warning.
    ...checks.filter((/** @type {any} */ check) => check.status === "fail" || check.id === "condition" || (check.status === "warn" && hosts.length > 1 && !refusal("operator"))).map((/** @type {any} */ check) => [check.status === "fail" ? "bad" : "wait", `/admin?tab=${(!refusal("admin") && TAB_OF_CHECK.get(check.id)) || "members"}`, "The cluster", check.id === "condition" ? `reports that ${check.found}` : `${check.id}: ${check.found}`]),
    // A job that fails is its owner's business, and stands under "My work".
    ...failures(calls.filter((/** @type {any} */ call) => !isTold(call) && whyOf(call) !== PRIVATE)),
  ];
  const line = (/** @type {string[]} */ [tone, to, name, text]) => html`<p><span class=${`state ${tone}`} aria-hidden="true">${tone === "bad" ? "✕" : "!"}</span> <a href=${to}>${name}</a> <span>${text}</span></p>`;
  const lines = found.sort(([a], [b]) => (a < b ? -1 : a > b ? 1 : 0)).map(line);
  return found.length ? html`<section class="attention panel" aria-label="Needs attention">${lines.slice(0, FIRST)}
    ${lines.length > FIRST ? html`<details><summary>${lines.length - FIRST} more</summary>${lines.slice(FIRST)}</details>` : null}</section>` : null;
}

/** One line for each function whose last call failed. @param {any[]} calls newest first */
export function failures(calls) {
  /** @type {Map<string, any[]>} */
  const ended = new Map();
  for (const call of calls) if (call.finished_at_us) ended.set(`${call.app}.${call.function}`, [...(ended.get(`${call.app}.${call.function}`) ?? []), call]);
  return [...ended.values()].filter(([last]) => last.state === "failed").slice(0, 5).map((its) => {
    const since = its.findIndex((call) => call.state !== "failed");
    const times = since < 0 ? its.length : since;
    return ["bad", `/calls/${its[0].id}`, its[0].function, `failed${times > 1 ? ` ${times} times in a row` : ""}: ${whyOf(its[0])}`];
  });
}

/** So many requests are shown, from the head of the queue. */
const HEAD = 10;

/** Who waits for a container; nothing is drawn while nobody does. */
function Waiting() {
  const items = useResource(`/waiting?limit=${HEAD + 1}`, "metrics").data?.items ?? [];
  return items.length ? html`<h2>Waiting in the queue</h2><${Table} rows=${items.slice(0, HEAD)} columns=${WAITING} name="waiting" id=${(/** @type {any} */ each) => each.id} />
    ${items.length > HEAD ? html`<p class="muted">More wait behind these. <a href="/queue">The whole queue</a></p>` : null}` : null;
}

const SPANS = [["15m", "15 minutes"], ["24h", "A day"]];

function History() {
  const span = query("span", "15m");
  const { data } = useResource(`/metrics${span === "15m" ? "" : `?span=${span}`}`, "metrics");
  const gpus = sum(useResource("/hosts", "metrics", "state").data?.items ?? [], (host) => host.usage?.gpus.length ?? 0);
  const choice = html`<span class="choice" role="group" aria-label="Time">${SPANS.map(([id, text]) => html`<button class="quiet" aria-pressed=${id === span} onClick=${() => setQuery({ span: id === "15m" ? null : id })}>${text}</button>`)}</span>`;
  if (!data || data.at_us.length < 2) return span === "15m" ? null : html`<p class="muted">The first minutes are not over yet. ${choice}</p>`;
  return html`<h2 class="with">Load ${choice}</h2><div class="charts">
    ${gpus ? html`<${Chart} key=${gpus} title="GPUs" at=${data.at_us} top=${gpus} format=${digits} lines=${[{ name: "held", values: data.series.gpus_held ?? [], color: "--phase-code" }, { name: "busy", values: data.series.gpus_busy, color: "--phase-run" }]} />`
      : html`<${Chart} title="Containers" at=${data.at_us} format=${digits} lines=${[{ name: "running", values: data.series.containers, color: "--phase-run" }]} />`}
    <${Chart} title="Busy CPUs" at=${data.at_us} format=${(/** @type {number} */ value) => value.toFixed(1)} lines=${[{ name: "all hosts", values: data.series.cpu_used, color: "--phase-start" }]} />
  </div>`;
}

/** @param {{host: any}} props */
function Machine({ host }) {
  const place = useRef(/** @type {Element | null} */ (null));
  const use = host.usage;
  const memory = use && use.memory_bytes - use.memory_free_bytes;
  const disk = use && use.disk_bytes - use.disk_free_bytes;
  return useSight(place, () => html`<a ref=${place} class="tile host" href=${`/hosts/${host.id}`}>
    <header>${host.name}<${State} state=${stateOf(host)} /></header>
    ${use ? html`<div>CPU <${Meter} share=${use.cpu_used / use.cpu_count} calm /> <span>${use.cpu_used.toFixed(1)} of ${use.cpu_count}</span></div>
      <div>Memory <${Meter} share=${memory / use.memory_bytes} /> <span>${bytes(memory)}</span></div>
      <div>Disk <${Meter} share=${disk / use.disk_bytes} /> <span>${bytes(disk)}</span></div>
      ${use.gpus.length ? html`<div>GPUs <span>${use.gpus.length}</span></div>` : null}` : html`<p class="muted">No report yet</p>`}
  </a>`);
}

/** What was drawn for a host, while it stays the same. @type {WeakMap<object, any>} */
const drawn = new WeakMap();

function Machines() {
  const tile = (/** @type {any} */ host) => drawn.get(host) ?? (drawn.set(host, html`<${Machine} key=${host.id} host=${host} />`), drawn.get(host));
  return html`<${Loaded} of=${useResource("/hosts", "metrics", "state")}>${(/** @type {any} */ list) => html`<div class="hosts">${list.items.map(tile)}</div>`}<//>`;
}

const COLUMNS = [
  { name: "Call", of: (/** @type {any} */ each) => html`<a href=${`/calls/${each.id}`}>${each.function}</a>` },
  { name: "State", of: (/** @type {any} */ each) => html`<${State} state=${each.state} />` },
  { name: "Why", wide: true, grow: true, of: (/** @type {any} */ each) => html`<span title=${each.why}>${whyOf(each)}</span>` },
  { name: "Took", right: true, of: (/** @type {any} */ each) => duration(each.finished_at_us && each.finished_at_us - each.created_at_us) },
  { name: "Begun", right: true, of: (/** @type {any} */ each) => html`<${Ago} at=${each.created_at_us} />` },
];

function Calls() {
  const calls = useResource("/calls?limit=200", "work");
  const latest = calls.data?.items.slice(0, 10);
  if (calls.data?.items.length && !latest.length) return null;
  return html`<h2>Latest calls</h2><${Loaded} of=${calls}>${() => (latest.length ? html`<${Table} rows=${latest} columns=${COLUMNS} name="latest" id=${(/** @type {any} */ each) => each.id} />`
    : html`<${Empty} title="Nothing has run yet" command="hostctl submit --no-files --wait -- echo hello"><a href="/welcome">First steps</a> show how to begin.<//>`)}<//>`;
}
