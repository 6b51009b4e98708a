import { html, useRef } from "../vendor/preact.js";
import { bytes, count } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { Empty, Loaded, Meter, Page, useSight } from "../lib/page.js";

const EXAMPLE = `@app.function(gpu="any")
def train(): ...`;

/** A build step has no page of its own. @param {string} id */
const holderPage = (id) => (id.startsWith("bs-") ? "/images" : `/${id.startsWith("sb-") ? "sandboxes" : "containers"}/${id}`);

export default function GPUs() {
  const gpus = useResource("/gpus", "work", "metrics");
  return html`<${Page} title="GPUs" command="hostctl gpu"><${Loaded} of=${gpus}>${(/** @type {any} */ data) => (data.items.length ? html`<${Grid} gpus=${data.items} />`
    : html`<${Empty} title="No host has a GPU" command=${EXAMPLE}>When one has, functions ask for it by the keyword gpu.<//>`)}<//><//>`;
}

/** Without the maker's name. @param {any} gpu */
const modelOf = (gpu) => gpu.model.replace(/^NVIDIA /, "");

/** Held by a container, but computing nothing: somebody may have forgotten it. @param {any} gpu */
const isIdle = (gpu) => gpu.container_id && gpu.use && gpu.use.busy_pct < 5;

/** One row for each host, one tile for each GPU. @param {{gpus: any[]}} props */
function Grid({ gpus }) {
  const hosts = /** @type {Map<string, any[]>} */ (new Map());
  for (const gpu of gpus) hosts.set(gpu.host, [...(hosts.get(gpu.host) ?? []), gpu]);
  const free = gpus.filter((gpu) => !gpu.container_id).length;
  const idle = gpus.filter(isIdle).length;
  return html`<p>${count(free, "GPU is", "GPUs are")} free of ${gpus.length}.${idle ? ` ${count(idle, "is", "are")} taken, but computing nothing.` : ""}</p>
    ${[...hosts].map(([host, its]) => html`<${Machine} key=${host} host=${host} gpus=${its} />`)}`;
}

/** @param {{host: string, gpus: any[]}} props */
function Machine({ host, gpus }) {
  const place = useRef(/** @type {Element | null} */ (null));
  const models = [...new Set(gpus.map(modelOf))];
  return useSight(place, () => html`<section ref=${place}><h2><a href=${`/hosts/${host}`}>${host}</a> <span class="muted">${gpus.length} × ${models.join(", ")}</span></h2>
    <div class="gpus">${gpus.map(tile)}</div></section>`, 50);
}

/** @param {any} gpu */
function tile(gpu) {
  const { use } = gpu;
  return html`<div key=${gpu.id} class=${`tile ${isIdle(gpu) ? "idle" : gpu.container_id ? "used" : ""}`}>
    <header>${gpu.container_id ? html`<a href=${holderPage(gpu.container_id)}>${gpu.function}</a>` : html`<span class="muted">free</span>`}<small>${gpu.minor}</small></header>
    ${use ? html`<${Meter} share=${use.busy_pct / 100} calm />
      <div title=${`busy, and used of ${bytes(use.memory_bytes)}`}>${`${Math.round(use.busy_pct)} %, ${bytes(use.memory_used_bytes)}`}</div>
      <div class="muted">${`${Math.round(use.temperature_c)} °C${use.power_w ? `, ${Math.round(use.power_w)} W` : ""}`}</div>` : null}
  </div>`;
}
