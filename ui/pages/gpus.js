import { html, useRef } from "../vendor/preact.js";
import { driverInWords } from "../lib/drivers.js";
import { bytes, count, moment } from "../lib/fmt.js";
import { span } from "../lib/jobs.js";
import { useResource } from "../lib/live.js";
import { ofOwner, OwnerFilter } from "../lib/owners.js";
import { Empty, Loaded, Meter, Page, useSight } from "../lib/page.js";

/** Build steps and shells have no page of their own. @param {any} gpu */
const holderPage = ({ job_id, kind, container_id: id }) => (job_id ? `/jobs/${job_id}` : kind === "build" ? "/images" : kind === "workspace" ? "/workspaces" : kind === "shell" ? "" : `/${id.startsWith("sb-") ? "sandboxes" : "containers"}/${id}`);

/** Work could start on it now. @param {any} gpu */
export const isFree = (gpu) => !gpu.container_id && !gpu.closed && !gpu.outage;

export default function GPUs() {
  const gpus = useResource("/gpus", "work", "metrics");
  return html`<${Page} title="GPUs" command="hostctl gpu"><${Loaded} of=${gpus}>${(/** @type {any} */ data) => (data.items.length ? html`<${Grid} gpus=${data.items} />`
    : html`<${Empty} title="No host has a GPU" command="hostctl submit --gpus 1 python train.py">When one has, jobs ask for it with --gpus, and functions by the keyword gpu.<//>`)}<//><//>`;
}

/** Without the maker's name. @param {any} gpu */
const modelOf = (gpu) => gpu.model.replace(/^NVIDIA /, "");

/** Held by a container, but computing nothing: somebody may have forgotten it. @param {any} gpu */
const isIdle = (gpu) => gpu.container_id && gpu.use && gpu.use.busy_pct < 5;

/** @param {any} gpu */
const isOut = (gpu) => gpu.outage && !gpu.outage.is_by_hand;

/** @param {any} use of a GPU outside hostd */
const handUse = (use) => html`<div title=${`Unix account ${use.account}`}><b>${use.owner}</b> by hand</div>
  <div class="muted" title=${`${use.program}, pid ${use.pid}`}>${use.is_paused ? "kept for the next run" : `${bytes(use.memory_used_bytes)}, ${use.program}`}</div>
  <div class="muted">${`since ${brief(use.since_us)}`}</div>`;

/** One row for each host, one tile for each GPU. @param {{gpus: any[]}} props */
function Grid({ gpus }) {
  const hosts = /** @type {Map<string, any[]>} */ (new Map());
  for (const gpu of gpus.filter((each) => ofOwner([each, ...(each.holders ?? []), ...(each.by_hand ?? [])]).length)) hosts.set(gpu.host, [...(hosts.get(gpu.host) ?? []), gpu]);
  const free = gpus.filter(isFree).length;
  const idle = gpus.filter(isIdle).length;
  const out = gpus.filter(isOut).length;
  const byHand = gpus.filter((gpu) => gpu.by_hand?.length).length;
  return html`<p>${count(free, "GPU is", "GPUs are")} free of ${gpus.length}.${idle ? ` Taken, but computing nothing: ${idle}.` : ""}${byHand ? ` Used by hand: ${byHand}.` : ""}${out ? ` Out of use: ${out}.` : ""}</p>
    <div class="toolbar"><${OwnerFilter} /></div>${hosts.size ? null : html`<${Empty} title="Nothing fits this filter" />`}
    ${[...hosts].map(([host, its]) => html`<${Machine} key=${host} host=${host} gpus=${its} />`)}`;
}

/** @param {{host: string, gpus: any[]}} props */
function Machine({ host, gpus }) {
  const place = useRef(/** @type {Element | null} */ (null));
  const models = [...new Set(gpus.map(modelOf))];
  return useSight(place, () => html`<section ref=${place}><h2><a href=${`/hosts/${host}`}>${host}</a> <span class="muted">${gpus.length} × ${[...models, driverInWords(gpus)].filter(Boolean).join(", ")}${gpus[0].closed ? `; ${gpus[0].closed}` : ""}</span></h2>
    <div class="gpus">${gpus.map(tile)}</div></section>`, 50);
}

/** The time of day, with the date unless it is today's. @param {number} us since the epoch */
const brief = (us) => moment(us).slice(moment(us).slice(0, 10) === moment(Date.now() * 1e3).slice(0, 10) ? 11 : 5, 16);

/** @param {any} holder */
function link(holder) {
  const name = (holder.kind !== "function" && holder.name) || holder.function;
  return holderPage(holder) ? html`<a href=${holderPage(holder)} title=${name}>${name}</a>` : html`<span>${name}</span>`;
}

/** @param {any} holder */
const unused = (holder) => (holder?.idle_s ? html`<div><b>${`unused for ${span(holder.idle_s < 60 ? holder.idle_s : Math.round(holder.idle_s / 60) * 60)}`}</b></div>` : null);

/** @param {any} gpu */
function tile(gpu) {
  const { use } = gpu;
  const isShared = gpu.holders?.[0]?.memory_mib > 0;
  const byHand = gpu.by_hand ?? [];
  const asked = [...(gpu.holders ?? []), ...byHand].reduce((sum, each) => sum + (each.memory_mib || gpu.memory_mib), 0);
  const shared = `shared, ${bytes(Math.max(gpu.memory_mib - asked, 0) * 2 ** 20)} free`;
  const state = isOut(gpu) ? "out of use" : gpu.closed ? "not available" : !byHand.length ? "free" : asked < gpu.memory_mib ? shared : "in use";
  const now = Date.now() * 1e3;
  // To the minute after the first: else every tile would change at every tick.
  const length = (/** @type {number} */ us) => span(us < 60e6 ? us / 1e6 : Math.round(us / 60e6) * 60);
  return html`<div key=${gpu.id} class=${`tile ${isOut(gpu) ? "out" : isIdle(gpu) ? "idle" : gpu.container_id || byHand.length ? "used" : ""}`}>
    <header>${!gpu.container_id ? html`<span class="muted">${state}</span>` : isShared ? html`<span>${shared}</span>` : link(gpu)}<small>${gpu.minor}</small></header>
    ${isOut(gpu) ? html`<p>${gpu.outage.reason}</p>` : null}
    ${gpu.outage?.fix ? html`<p class="muted">${gpu.outage.fix}</p>` : null}
    ${isShared ? gpu.holders.map((/** @type {any} */ each) => html`<div><b>${each.owner || "everybody"}</b> ${link(each)}</div>
      <div class="muted">${`${bytes(each.memory_used_bytes ?? 0)} of ${bytes(each.memory_mib * 2 ** 20)}`}</div>${unused(each)}`) : gpu.since_us ? html`<div><b>${gpu.owner || "everybody"}</b>${`'s ${gpu.kind}`}</div>
      <div class="muted" title=${moment(gpu.since_us).slice(0, 19)}>${`since ${brief(gpu.since_us)}, ${length(now - gpu.since_us)}`}</div>
      <div class="muted" title=${gpu.until_us && `${length(gpu.until_us - now)} left at most`}>${gpu.until_us ? `until ${brief(gpu.until_us)} at most` : "no time limit"}</div>${unused(gpu.holders[0])}` : null}
    ${byHand.map(handUse)}
    ${use ? html`<${Meter} share=${use.busy_pct / 100} calm />
      <div title=${`busy, and used of ${gpu.is_unified ? "the host's " : ""}${bytes(use.memory_bytes)}`}>${`${Math.round(use.busy_pct)} %, ${bytes(use.memory_used_bytes)}`}</div>
      <div class="muted">${`${Math.round(use.temperature_c)} °C${use.power_w ? `, ${Math.round(use.power_w)} W` : ""}`}</div>` : null}
  </div>`;
}
