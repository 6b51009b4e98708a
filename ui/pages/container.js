import { html } from "../vendor/preact.js";
import { allows, lacks, Private, useAccess } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { Files } from "../lib/files.js";
import { bytes } from "../lib/fmt.js";
import { isJob, pageOfCall, sharedId } from "../lib/jobs.js";
import { useResource } from "../lib/live.js";
import { LogView } from "../lib/logview.js";
import { notYours, whose } from "../lib/owners.js";
import { Ago, Facts, Loaded, Page, State, Tabs } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
import { refusal } from "../lib/session.js";
import { Table } from "../lib/table.js";
import { Terminal } from "../lib/terminal.js";

/** @param {{id: string}} props */
export default function Container({ id }) {
  const shown = useResource(`/containers/${id}`, "work", "metrics");
  const one = shown.data;
  const ended = one?.state === "exited";
  const tab = query("tab", "logs");
  // A container is shared as its app, job or sandbox is. That of other work stays its owner's.
  const shared = one && (one.app_id ? sharedId(one.app_id, one.function_id) : one.function === "sandbox" ? one.id : null);
  const asked = useAccess(shared);
  /** @type {Partial<api.SharingInfo>} */
  const sharing = one && !shared ? { owner: one.owner, access: notYours(one.owner) ? "none" : "own" } : asked;
  const isOpen = allows(sharing, "see");
  const closed = lacks(sharing, sharing.kind === "sandbox" ? "change" : "own");
  const refused = refusal("user") || closed;
  const stop = one && isOpen && !ended && html`<${Action} text="Stop" danger path=${`/containers/${id}/stop`} what=${`Stop ${whose(one.owner, `container of ${one.app}.${one.function}`)}?`} disabled=${lacks(sharing, "change")} done="The container is stopping" command=${`hostctl stop ${id}`}
    consequence=${one.app_id ? "What it works on runs again elsewhere." : `The ${one.function} ends.`} />`;
  const tabs = [["logs", "Logs"], ...(ended ? [] : [["terminal", "Terminal"], ["files", "Files"], ["processes", "Processes"]])];
  const commands = /** @type {Record<string, string>} */ ({ terminal: `hostctl exec ${id} -- sh`, files: `hostctl container ls ${id} ${query("path", "/")}`, processes: `hostctl container processes ${id}` });
  return html`<${Page} title=${one ? `${one.app}.${one.function}` : id} badge=${one && html`<${State} state=${one.state} />`} crumbs=${[["Containers", "/containers"]]} actions=${stop}
    command=${!isOpen ? "hostctl ps" : commands[tab] ?? `hostctl logs -f ${id}`}>
    <${Loaded} of=${shown}>${() => html`
      ${sharing.access === "none" && html`<${Private} of=${sharing} what="container" />`}
      <${Facts} rows=${[
        ["Id", html`<code>${one.id}</code>`], one.app_id && isJob(one.app_id, one.function_id) ? ["Job", html`<a href=${`/jobs/fc${one.app_id.slice(2)}`}>${one.app}</a>`] : ["App", one.app_id && html`<a href=${`/apps/${one.app_id}`}>${one.app}</a>`], ["Owner", one.owner], ["Image", one.image_id && html`<a href=${`/images/${one.image_id}`}>${one.image_id.slice(0, 16)}</a>`],
        ["Works on", one.call_id && html`<a href=${pageOfCall({ id: one.call_id, function_id: one.function_id })}>${one.call_id}</a>`], ["Memory", bytes(one.memory_bytes)], ["CPU time", one.cpu_s == null ? null : `${one.cpu_s.toFixed(2)} s`],
        ["Inputs done", one.inputs_done], ["Begun", html`<${Ago} at=${one.started_at_us} />`], ["Why it ended", one.reason],
      ]} />
      ${isOpen && html`<${Tabs} tabs=${tabs} chosen=${ended ? "logs" : tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
      ${ended || tab === "logs" ? html`<${LogView} of=${id} />` : closed ? html`<p class="muted">Entering it: ${closed}.</p>` : tab === "files" ? html`<${Files} base=${`/containers/${id}`} />` : tab === "processes" ? html`<${Processes} id=${id} />` : refused ? html`<p class="muted">Terminals: ${refused}.</p>` : html`<${Terminal} path=${`/containers/${id}/exec`} />`}`}`}<//>
  <//>`;
}

const PROCESSES = [
  { name: "PID", right: true, by: (/** @type {any} */ each) => each.pid, of: (/** @type {any} */ each) => each.pid },
  { name: "Command", grow: true, by: (/** @type {any} */ each) => each.command, of: (/** @type {any} */ each) => html`<code title=${each.command}>${each.command}</code>` },
  { name: "State", wide: true, by: (/** @type {any} */ each) => each.state, of: (/** @type {any} */ each) => STATES[each.state] ?? each.state },
  { name: "CPU time", right: true, by: (/** @type {any} */ each) => each.cpu_s, of: (/** @type {any} */ each) => `${each.cpu_s.toFixed(2)} s` },
  { name: "Memory", right: true, by: (/** @type {any} */ each) => each.memory_bytes, of: (/** @type {any} */ each) => bytes(each.memory_bytes) },
  { name: "Threads", wide: true, right: true, by: (/** @type {any} */ each) => each.threads, of: (/** @type {any} */ each) => each.threads },
];
const STATES = /** @type {Record<string, string>} */ ({ R: "runs", S: "sleeps", D: "waits for a disk", T: "stopped", Z: "ended", I: "idle" });

/** @param {{id: string}} props */
function Processes({ id }) {
  const shown = useResource(`/containers/${id}/processes`, "metrics");
  return html`<${Loaded} of=${shown}>${(/** @type {any} */ data) => html`<${Table} rows=${data.items} columns=${PROCESSES} name="processes" id=${(/** @type {any} */ each) => String(each.host_pid)} />`}<//>`;
}
