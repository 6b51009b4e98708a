import { html } from "../vendor/preact.js";
import { allows, lacks, Private, useAccess } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { FirstFailure, RunCalls } from "../lib/call_run.js";
import { bytes, duration, moment } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { useOriginForOthers } from "../lib/origin.js";
import { Inputs } from "../lib/inputs.js";
import { isJob, useJobPage } from "../lib/jobs.js";
import { LogView } from "../lib/logview.js";
import { whose } from "../lib/owners.js";
import { Ago, Empty, Facts, Loaded, Page, reveal, State, Tabs } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
import { refusal } from "../lib/session.js";
import { sharedWith, Sharing } from "../lib/sharing.js";
import { Table } from "../lib/table.js";
import { usual, Waterfall } from "../lib/waterfall.js";

const COMPARED_MIN = 3;

/** @param {{id: string}} props */
export default function Call({ id }) {
  const shown = useResource(`/calls/${id}`, "work", "state");
  const why = useResource(`/explain/${id}`, "work").data;
  const call = shown.data;
  useJobPage(call && isJob(call.id, call.function_id) && call.id);
  const app = useResource(call ? `/apps/${call.app_id}` : null).data;
  const sharing = useAccess(call && !isJob(call.id, call.function_id) ? call.id : null);
  const isOpen = allows(sharing, "see");
  const found = useResource(call && isOpen && !isJob(call.id, call.function_id) ? `/calls/${call.id}/run` : null, "work").data;
  const run = found?.rows.length > 1 ? found : null;
  const tab = isOpen ? query("tab", call?.error?.traceback ? "error" : "time") : "time";
  const open = call && !call.finished_at_us;
  const cancel = open && html`<${Action} text="Cancel call" danger path=${`/calls/${id}/cancel`} what=${`Cancel ${whose(call.owner, `call of ${call.function}`)}?`} disabled=${lacks(sharing, "change")} done="The call is cancelled" command=${`hostctl calls cancel ${id}`}
    consequence="Inputs that wait are dropped; those that run are interrupted." />`;
  return html`<${Page} title=${call?.function ?? id} badge=${call && html`<${State} state=${call.state} />`} crumbs=${[["Calls", "/calls"]]} actions=${call && isOpen && html`<${Sharing} kind="call" of=${sharing} />${cancel}`} command=${["inputs", "graph", "artifacts"].includes(tab) ? `hostctl calls ${tab} ${id}` : tab === "logs" ? `hostctl logs ${id}` : `hostctl explain ${id}`}>
    <${Loaded} of=${shown}>${() => html`
      ${run && html`<${FirstFailure} run=${run} />`}
      ${call.why || why ? html`<div class=${`explain ${call.state}`}><strong>${call.why || why.sentence}</strong>${open && why?.lines.length ? html`<${Details} lines=${why.lines.filter((/** @type {string} */ line) => !/^(attempt |note: .* are private;)/.test(line))} open=${call.state === "queued"} />` : null}</div>` : null}
      ${sharing.access === "none" && html`<${Private} of=${sharing} />`}
      <${Facts} rows=${[
        ["Id", html`<code>${call.id}</code>`], ["Function", html`<a href=${`/apps/${call.app_id}/${call.function.split(".")[0]}`}>${[app?.name, call.function].filter(Boolean).join(".")}</a>`], ["Begun", html`<${Ago} at=${call.created_at_us} />`],
        ["Owner", call.owner], ["Shared with", sharedWith(sharing)], ["Took", call.finished_at_us ? duration(call.finished_at_us - call.created_at_us) : "not finished"],
        ["Container", call.container_id && html`<a href=${`/containers/${call.container_id}`}>${{ cold: "a new one", warm: "one that was warm" }[/** @type {"cold" | "warm"} */ (call.start)] ?? "open"}</a>`],
        ["Version", call.version ? String(call.version) : null],
        ["Called by", call.parent && html`<a href=${`/calls/${call.parent.split(":")[0]}`}>another call</a>`],
        ["Webhook", call.callback && [call.callback.state, call.callback.failure].filter(Boolean).join(": ")],
        ["Inputs", call.inputs_total > 1 ? `${call.inputs_done} of ${call.inputs_total} done, ${call.inputs_failed} failed` : null],
      ]} />
      ${run && html`<${RunCalls} run=${run} />`}
      ${why?.attempts?.length ? html`<${Attempts} attempts=${why.attempts} isMap=${call.kind === "map"} />` : null}
      <${Tabs} tabs=${[["time", "Where the time went"], ...(isOpen ? tabsOfReaders(call) : [])]} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
      ${tab === "inputs" && call.inputs_total > 1 ? html`<${Grid} id=${call.id} />` : tab === "logs" ? html`<${LogView} of=${id} />` : tab === "error" && call.error ? html`<pre class="text" tabindex="0">${call.error.traceback || call.error.detail}</pre>${call.error.hint ? html`<p>Hint: ${call.error.hint}</p>` : null}`
        : tab === "graph" ? html`<${Graph} id=${call.id} />` : tab === "artifacts" ? (lacks(sharing, "read") ? html`<p class="muted">Reading files: ${lacks(sharing, "read")}.</p>` : html`<${Artifacts} id=${call.id} refused=${lacks(sharing, "own")} />`)
        : Object.keys(call.phases_us).length ? html`<${Times} call=${call} />` : html`<p class="muted">${open ? "Its first input is not finished yet." : "Its first input has not run to an end."}</p>`}`}<//>
  <//>`;
}

/** @param {any} call */
const tabsOfReaders = (call) => [...(call.inputs_total > 1 ? [["inputs", "Inputs"]] : []), ["logs", "Logs"], ["graph", "Call graph"], ["artifacts", "Artifacts"], ...(call.error ? [["error", "Error"]] : [])];

/** Each time that an input ran. @param {{attempts: any[], isMap: boolean}} props */
function Attempts({ attempts, isMap }) {
  return html`<div class="sideways" tabindex="0"><table class="attempts">
    <caption>${isMap ? "Attempts of the first inputs, and of the first that had trouble" : "Attempts"}</caption>
    <thead><tr>${[...(isMap ? ["Input"] : []), "Attempt", "Host", "Started", "Ended", "Outcome", "Why"].map((name) => html`<th scope="col">${name}</th>`)}</tr></thead>
    <tbody>${attempts.map((each) => html`<tr>
      ${isMap ? html`<td>${each.input}</td>` : null}<td>${each.number}</td>
      <td><a href=${`/hosts/${each.host_id}`}>${each.host}</a></td>
      <td>${moment(each.started_at_us)}</td>
      <td>${each.ended_at_us ? `after ${duration(each.ended_at_us - each.started_at_us)}` : ""}</td>
      <td><${State} state=${each.waits_until_us ? "unreachable" : each.outcome.replace("_", "-")} /></td>
      <td class="why">${each.reason}</td>
    </tr>`)}</tbody>
  </table></div>`;
}

/** Beside what other calls of the function took that began as this one did, cold or warm. @param {{call: any}} props */
function Times({ call }) {
  const latest = useResource(`/calls?limit=100&state=succeeded&function=${encodeURIComponent(call.function)}`).data?.items ?? [];
  const others = latest.filter((/** @type {any} */ each) => each.id !== call.id && each.app === call.app && each.function === call.function && each.start === call.start);
  return html`<div class="panel"><${Waterfall} phases=${call.phases_us} others=${others.length < COMPARED_MIN ? null : usual(others)} /></div>`;
}

/** @param {{id: string}} props */
function Grid({ id }) {
  const shown = useResource(`/calls/${id}/inputs`, "work");
  return html`<${Loaded} of=${shown}>${(/** @type {any} */ data) => (data.runs.length ? html`<${Inputs} total=${data.total} runs=${data.runs} />` : html`<${Empty} title="This call ended too long ago">How each input ended is known of the last 200 maps.<//>`)}<//>`;
}

/** A tree as rows. @param {any} node @returns {any[]} */
const rowsOf = (node, depth = 0) => [{ ...node, depth }, ...node.children.flatMap((/** @type {any} */ each) => rowsOf(each, depth + 1))];

const NODES = [
  { name: "Function", grow: true, of: (/** @type {any} */ each) => html`<span class="muted" style=${{ marginLeft: `${Math.max(Math.min(each.depth, 12) - 1, 0) * 18}px` }}>${each.depth ? "└ " : ""}</span>${each.function}` },
  { name: "Call", of: (/** @type {any} */ each) => html`<a class="mono" href=${`/calls/${each.id}`}>${each.id}</a>` },
  { name: "State", of: (/** @type {any} */ each) => html`<${State} state=${each.state} />` },
  { name: "Inputs done", right: true, of: (/** @type {any} */ each) => `${each.inputs_done} of ${each.inputs_total}` },
];

/** @param {{id: string}} props */
function Graph({ id }) {
  const shown = useResource(`/calls/${id}/graph`, "metrics");
  return html`<${Loaded} of=${shown}>${(/** @type {any} */ root) => (root.children.length
    ? html`${root.is_truncated ? html`<p class="muted">There are more: open a call to see those below it.</p>` : null}<${Table} rows=${rowsOf(root)} columns=${NODES} name="calls" id=${(/** @type {any} */ each) => each.id} />`
    : html`<${Empty} title="Its code has called no other function" />`)}<//>`;
}

/** @param {{id: string, refused: string}} props refused: why no public link can be made */
function Artifacts({ id, refused }) {
  const route = `/calls/${id}/artifacts`;
  const shown = useResource(route, "state");
  const origin = useOriginForOthers();
  const columns = [
    { name: "File", grow: true, of: (/** @type {any} */ each) => (refusal("user") ? each.path : html`<a download href=${`/api/v1${route}/file?path=${encodeURIComponent(each.path)}`}>${each.path}</a>`) },
    { name: "Size", right: true, of: (/** @type {any} */ each) => bytes(each.size_bytes) },
    { name: "Share", right: true, of: (/** @type {any} */ each) => html`<${Action} text="Public link" disabled=${refused} path=${`${route}/links`} body=${() => ({ path: each.path })} after=${(/** @type {any} */ made) => reveal("Anybody can download it here, for an hour", origin + made.path)} />` },
  ];
  return html`<${Loaded} of=${shown}>${(/** @type {any} */ data) => (data.items.length ? html`<${Table} rows=${data.items} columns=${columns} name="artifacts" id=${(/** @type {any} */ each) => each.path} />`
    : html`<${Empty} title="It has left no files">What a function writes to <code>$HOSTD_OUTPUT</code> is kept here.<//>`)}<//>`;
}

/** Lines of an explanation begin with what they are about; of a call that waits all are of interest. @param {{lines: string[], open: boolean}} props */
const Details = ({ lines, open }) => html`<details open=${open}><summary>Details</summary><dl>${lines.map((line) => {
  const at = line.indexOf(" ");
  return html`<dt>${line.slice(0, at)}</dt><dd>${line.slice(at + 1)}</dd>`;
})}</dl></details>`;
