import { html } from "../vendor/preact.js";
import { Action } from "../lib/action.js";
import { driverInWords } from "../lib/drivers.js";
import { bytes } from "../lib/fmt.js";
import { Field } from "../lib/form.js";
import { useResource } from "../lib/live.js";
import { Empty, Meter, Page, reveal, State, Until } from "../lib/page.js";
import { List } from "../lib/table.js";

/** @param {any} host */
export const stateOf = (host) => (!host.is_connected ? "unreachable" : host.conditions?.length ? "unwell" : host.state === "active" ? "ready" : host.state);

/** Such as "2 × H100 80GB HBM3". @param {any} host */
function gpusOf(host) {
  /** @type {Record<string, number>} */
  const models = {};
  for (const { model } of host.usage?.gpus ?? []) models[model] = (models[model] ?? 0) + 1;
  return Object.entries(models).map(([model, number]) => `${number} × ${model.replace(/^NVIDIA /, "")}`).join(", ");
}

/** @param {{host: any, inList?: boolean}} props inList: what cannot be undone is on the host's own page alone */
export function Actions({ host, inList }) {
  const change = { method: "PATCH", path: `/hosts/${host.id}`, needs: "operator", seen: host.state };
  return html`${host.state === "active"
    ? html`<${Drain} host=${host} />`
    : html`<${Action} text="Take back" ...${change} body=${() => ({ state: "active" })} done=${`${host.name} takes work again`} command=${`hostctl host uncordon ${host.name}`} />`}
    ${inList || host.state !== "active" ? null : html`<${Action} text="Cordon" ...${change} body=${() => ({ state: "cordoned" })} what=${`Cordon ${host.name}?`} done=${`Nothing new starts on ${host.name}`} command=${`hostctl host cordon ${host.name}`}
      consequence="No new container starts there; those that run stay." />`}
    ${inList || host.is_connected ? null : html`<${Action} text="Declare lost" danger path=${`/hosts/${host.id}/lost`} body=${() => ({})} needs="admin" what=${`Declare ${host.name} lost?`} done=${`Nothing waits for ${host.name} any more`} command=${`hostctl host lost ${host.name}`}
      consequence="Its jobs and calls start again elsewhere at once, and its sandboxes end. If the machine still runs them, they run twice until it is back." />`}
    ${inList ? null : html`<${Label} host=${host} /><${Action} text="Remove" danger ...${change} needs="admin" method="DELETE" what=${`Remove ${host.name}?`} typed=${host.name} done=${`${host.name} is removed`} command=${`hostctl host remove ${host.name}`}
      consequence="It leaves the cluster for good. To come back it has to join again." />`}`;
}

/** @param {{host: api.HostInfo}} props */
function Drain({ host }) {
  /** @param {import("../lib/form.js").Form} form */
  const body = ({ values }) => ({ state: "draining", drain_deadline_s: Number(values.minutes) * 60 });
  /** @param {import("../lib/form.js").Form} form */
  const command = ({ values }) => `hostctl host drain ${host.name} --deadline ${values.minutes}m`;
  return html`<${Action} text="Drain" what=${`Drain ${host.name}?`} needs="operator" method="PATCH" path=${`/hosts/${host.id}`} fields=${{ minutes: "60" }} body=${body}
    effects=${`/hosts/${host.id}/drain-effects`} done=${`${host.name} takes no new work`} command=${command} consequence="It gets no new work, and what runs there may finish until the deadline.">
    <${Field} name="minutes" label="Minutes until the deadline" api="drain_deadline_s" type="number" min="1" required />
  <//>`;
}

/** @param {{host: api.HostInfo}} props */
function Label({ host }) {
  /** @param {import("../lib/form.js").Form} form */
  const body = ({ values }) => ({ labels: { [values.key]: values.value } });
  /** @param {import("../lib/form.js").Form} form */
  const command = ({ values: { key, value } }) => `hostctl host label ${host.name} ${key || "KEY"}${value ? `=${value}` : "-"}`;
  return html`<${Action} text="Set a label" what=${`A label of ${host.name}`} method="PATCH" path=${`/hosts/${host.id}`} needs="operator" fields=${{ key: "", value: "" }} seen=${host.labels} body=${body}
    command=${command} done="The label is set" consequence="Functions choose hosts by their labels. An empty value removes the label.">
    <${Field} name="key" label="Key" api="labels" required /><${Field} name="value" label="Value" />
  <//>`;
}

/** An instance has the long id of its launch for a name. A rented machine has `users`, and no launch. @param {any} host */
const nameOf = ({ id, name, role, users }) => (role !== "guest" || users ? html`<a href=${`/hosts/${id}`}>${name}</a>`
  : html`<a href=${`/hosts/${id}`} title=${name}>${name.replace(/^vm-\w{22}/, "vm-…")}</a> <a class="mark" href=${`/cloud/${name}`} aria-label=${`Cloud instance of ${name}`}>cloud</a>`);

/** @param {api.HostInfo} host */
const labelsOf = (host) => Object.entries(host.labels).map(([name, value]) => `${name}=${value}`).join(", ");

const COLUMNS = [
  { name: "Host", by: (/** @type {any} */ host) => host.name, of: nameOf },
  { name: "State", by: stateOf, of: (/** @type {api.HostInfo} */ host) => html`<div class="two"><${State} state=${stateOf(host)} />${host.drain_until_us > 0 && html`<small>deadline <${Until} at=${host.drain_until_us} /></small>`}</div>` },
  { name: "CPU", right: true, by: (/** @type {any} */ host) => host.usage?.cpu_used ?? 0, of: (/** @type {any} */ host) => host.usage ? html`<div class="two"><div>${host.usage.cpu_used.toFixed(1)} of ${host.usage.cpu_count}</div><${Meter} share=${host.usage.cpu_used / host.usage.cpu_count} calm /></div>` : "–" },
  { name: "RAM free", wide: true, right: true, by: (/** @type {any} */ host) => host.usage?.memory_free_bytes ?? 0, of: (/** @type {any} */ host) => bytes(host.usage?.memory_free_bytes) },
  { name: "GPUs", below: true, by: (/** @type {any} */ host) => host.usage?.gpus.length ?? 0, of: (/** @type {any} */ host) => gpusOf(host) && html`<div class="two"><div>${gpusOf(host)}</div><small>${driverInWords(host.usage.gpus)}</small></div>` },
  { name: "Role", wide: true, by: (/** @type {any} */ host) => host.vote, of: (/** @type {any} */ host) => [host.is_leader ? "leader" : host.vote, host.role !== "member" && host.role].filter(Boolean).join(", ") || "–" },
  { name: "Address, labels", wide: true, by: (/** @type {any} */ host) => `${host.address} ${labelsOf(host)}`, of: (/** @type {any} */ host) => html`<div class="two" title=${labelsOf(host)}><code>${host.address || "–"}</code><small>${labelsOf(host)}</small></div>` },
  { name: "Actions", silent: true, right: true, of: (/** @type {any} */ host) => html`<${Actions} host=${host} inList />` },
];

function Add() {
  return html`<${Action} text="Add a host" what="Add a host" needs="admin" path="/host-tokens" body=${() => ({ uses: 1 })} done="Run the command on the new machine within an hour" command="hostctl host token" after=${(/** @type {{command: string}} */ token) => reveal("Run this on the new machine", token.command)}
    consequence="This makes a token that lets one machine join within an hour. Whoever has it can join." />`;
}

export default function Hosts() {
  const hosts = useResource("/hosts", "state", "metrics");
  return html`<${Page} title="Hosts" command="hostctl host list" actions=${html`<${Add} />`}><${List} resource=${hosts} columns=${COLUMNS} name="hosts" empty=${html`<${Empty} title="No hosts" />`} /><//>`;
}
