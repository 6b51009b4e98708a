// One host, as it describes itself: what it has, what it lacks, what runs there, what lies in its store.
import { html, useState } from "../vendor/preact.js";
import { Action, Effects } from "../lib/action.js";
import { driverOf } from "../lib/drivers.js";
import { bytes, count, digits, moment } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { Ago, Empty, Facts, Loaded, Meter, Page, State, Tabs } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
import { refusal } from "../lib/session.js";
import { Table } from "../lib/table.js";
import { toast } from "../lib/toast.js";
import { Actions, stateOf } from "./hosts.js";

const TABS = [["about", "About"], ["containers", "Containers"], ["checks", "Checks"], ["store", "Store"]];

/** @param {{id: string}} props id or name */
export default function Host({ id }) {
  const shown = useResource(`/hosts/${id}`, "state", "metrics");
  const host = shown.data;
  const tab = query("tab", "about");
  const commands = /** @type {Record<string, string>} */ ({ checks: `hostctl host doctor ${id}`, containers: "hostctl ps" });
  return html`<${Page} title=${host?.name ?? id} badge=${host && html`<${State} state=${stateOf(host)} />`} crumbs=${[["Hosts", "/hosts"]]} actions=${host && html`<${Actions} host=${host} />`} command=${commands[tab] ?? `hostctl host status ${id}`}>
    <${Loaded} of=${shown}>${() => html`
      ${host.reason ? html`<p class="banner">${host.reason}</p>` : null}
      ${host.drain_until_us > 0 && html`<section class="explain" aria-label="Drain"><strong>The deadline of its drain is ${moment(host.drain_until_us).slice(0, 16)}</strong>
        ${!refusal("operator") && html`<${Effects} path=${`/hosts/${host.id}/drain-effects`} />`}</section>`}
      ${(host.conditions ?? []).map((/** @type {api.ConditionInfo} */ each) => html`<p class="banner warn">On this host, ${each.text}. hostd uses it again when it has recovered.</p>`)}
      ${host.usage ? html`<${Use} use=${host.usage} />` : null}
      <${Tabs} tabs=${TABS} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
      ${tab === "checks" ? html`<${Checks} id=${host.id} />` : tab === "store" ? html`<${Store} host=${host} />` : tab === "containers" ? html`<${Containers} host=${host} />` : html`<${About} host=${host} />`}`}<//>
  <//>`;
}

/** @param {{use: any}} props */
function Use({ use }) {
  const parts = [["CPU", use.cpu_used, use.cpu_count, (/** @type {number} */ value) => value.toFixed(1)], ["Memory", use.memory_bytes - use.memory_free_bytes, use.memory_bytes, bytes], ["Disk", use.disk_bytes - use.disk_free_bytes, use.disk_bytes, bytes]];
  return html`<div class="tiles use">${parts.map(([name, used, all, text]) => html`<div class="tile"><span>${name}</span><strong>${text(used)} <small>of ${text === bytes ? bytes(all) : all}</small></strong><${Meter} share=${used / all} calm=${name === "CPU"} /></div>`)}</div>`;
}

/** @param {{host: any}} props */
function About({ host }) {
  const shown = useResource(`/hosts/${host.id}/status`, "metrics");
  return html`<${Loaded} of=${shown}>${(/** @type {any} */ now) => html`<${Facts} rows=${[
    ["Id", html`<code>${host.id}</code>`], ["Address", host.address], ["In the cluster", [host.is_leader ? "leader" : host.vote, host.role].filter(Boolean).join(", ")], ["Joined", html`<${Ago} at=${host.joined_at_us} />`],
    ["Version", now.version], ["Up since", html`<${Ago} at=${now.started_at_us} />`], ["Machine", `${count(now.cpu_count, "CPU")}, ${bytes(now.memory_bytes)}`], ["GPUs", host.usage?.gpus.map((/** @type {any} */ gpu) => gpu.model).join(", ")],
    ...Object.entries(driverOf(host.usage?.gpus)),
    ["Images served by", now.fs_mode], ["Containers run by", now.oci_runtime], ["Web UI and API", now.listen || "socket only"], ["Data", html`<code>${now.data_dir}</code>`],
    ["Labels", Object.entries(host.labels).map(([name, value]) => `${name}=${value}`).join(", ")]]} />`}<//>`;
}

const COLUMNS = [
  { name: "Container", of: (/** @type {any} */ each) => html`<a class="mono" href=${each.page ?? `/containers/${each.id}`}>${each.id}</a>` },
  { name: "Function", grow: true, by: (/** @type {any} */ each) => `${each.app}.${each.function}`, of: (/** @type {any} */ each) => `${each.app}.${each.function}` },
  { name: "State", by: (/** @type {any} */ each) => each.state, of: (/** @type {any} */ each) => html`<${State} state=${each.state} />` },
  { name: "Memory", right: true, by: (/** @type {any} */ each) => each.memory_bytes ?? 0, of: (/** @type {any} */ each) => bytes(each.memory_bytes) },
];

/** @param {{host: any}} props */
function Containers({ host }) {
  const shown = useResource("/containers?every_kind=1", "work", "metrics");
  const its = (/** @type {any} */ data) => data.items.filter((/** @type {any} */ each) => each.host_id === host.id || (!each.host_id && host.is_leader));
  return html`<${Loaded} of=${shown}>${(/** @type {any} */ data) => (its(data).length ? html`<${Table} rows=${its(data)} columns=${COLUMNS} name="containers" id=${(/** @type {any} */ each) => each.id} />` : html`<${Empty} title="No container runs here" />`)}<//>`;
}

/** @param {{host: any}} props */
function Store({ host }) {
  const shown = useResource(`/hosts/${host.id}/cas`, "metrics");
  return html`<${Loaded} of=${shown}>${(/** @type {any} */ now) => html`<${Facts} rows=${[["Blobs", digits(now.blobs)], ["Bytes", bytes(now.bytes)], ["Limit", now.budget_bytes ? bytes(now.budget_bytes) : "none"],
      ["Images", digits(now.images)], ["Incomplete", now.partial || null], ["Damaged and set aside", now.quarantined || null]]} />
    <p><${Action} text="Collect garbage" needs="operator" path=${`/hosts/${host.id}/cas/gc`} body=${() => ({})} what=${`Collect garbage on ${host.name}?`} command="hostctl cas gc" after=${(/** @type {any} */ done) => toast(`${bytes(done.bytes)} freed`)}
      consequence="Content that nothing names and that is older than a day is deleted. The host does this every hour by itself." /></p>`}<//>`;
}

/** Findings first, what is fine on request. @param {{id: string}} props */
function Checks({ id }) {
  const shown = useResource(`/hosts/${id}/doctor`);
  const [all, setAll] = useState(false);
  return html`<${Loaded} of=${shown}>${(/** @type {any} */ data) => {
    const found = data.items.filter((/** @type {any} */ each) => all || each.status === "warn" || each.status === "fail");
    return html`<ul class="checks panel">
      ${found.map((/** @type {any} */ each) => html`<li><${State} state=${each.status} />
        <div><strong>${each.id}</strong> ${each.found}${each.why ? html`<p class="muted">${each.why}</p>` : null}${each.fix ? html`<p>${each.fix}</p>` : null}</div></li>`)}
      ${found.length ? null : html`<li><${State} state="ok" /> Nothing is wrong with this host.</li>`}
    </ul>
    ${all ? null : html`<button class="quiet" onClick=${() => setAll(true)}>Show all ${data.items.length} checks</button>`}`;
  }}<//>`;
}
