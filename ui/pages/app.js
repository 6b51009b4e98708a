import { html } from "../vendor/preact.js";
import { allows, lacks, Private, useAccess } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { sharedId } from "../lib/jobs.js";
import { useResource } from "../lib/live.js";
import { LogView } from "../lib/logview.js";
import { whose } from "../lib/owners.js";
import { Ago, Facts, Loaded, Page, State, Tabs } from "../lib/page.js";
import { Problems, useProblems } from "../lib/problems.js";
import { query, setQuery } from "../lib/router.js";
import { sharedWith, Sharing } from "../lib/sharing.js";
import { Table } from "../lib/table.js";
import { stateOf } from "./apps.js";

const COLUMNS = [
  { name: "Function", grow: true, by: (/** @type {any} */ each) => each.name, of: (/** @type {any} */ each) => html`<a href=${`/apps/${each.app_id}/${each.name}`}>${each.name}</a>` },
  { name: "Containers", right: true, by: (/** @type {any} */ each) => each.containers, of: (/** @type {any} */ each) => each.containers },
  { name: "Running", right: true, by: (/** @type {any} */ each) => each.inputs_running, of: (/** @type {any} */ each) => each.inputs_running },
  { name: "Waiting", right: true, by: (/** @type {any} */ each) => each.inputs_queued, of: (/** @type {any} */ each) => each.inputs_queued },
  { name: "Image", of: (/** @type {any} */ each) => html`<a class="mono" href=${`/images/${each.image_id}`}>${each.image_id.slice(0, 12)}</a>` },
];

/** @param {{app: any, refused: string}} props */
function Versions({ app, refused }) {
  const shown = useResource(`/apps/${app.id}/versions`, "state");
  const columns = [
    { name: "Version", of: (/** @type {any} */ each) => each.version },
    { name: "Runs", silent: true, of: (/** @type {any} */ each) => (each.is_current ? html`<${State} state="live" />` : "") },
    { name: "What", grow: true, of: (/** @type {any} */ each) => [each.tag, each.commit_info].filter(Boolean).join(" · ") || "–" },
    { name: "Deployed", right: true, of: (/** @type {any} */ each) => html`<${Ago} at=${each.at_us} />` },
    { name: "Actions", silent: true, right: true, of: (/** @type {any} */ each) => each.is_current ? "" : html`<${Action} text="Go back" path=${`/apps/${app.id}/rollback`} body=${() => ({ version: each.version })}
      what=${`Run version ${each.version} of ${whose(app.owner, `app ${app.name}`)} again?`} disabled=${refused} seen=${app.version} consequence="New inputs run in it; what runs now is finished first." done=${`Version ${each.version} runs again`} command=${`hostctl app rollback ${app.id} ${each.version}`} />` },
  ];
  return html`<${Loaded} of=${shown}>${(/** @type {any} */ data) => html`<${Table} rows=${data.items} columns=${columns} name="versions" id=${(/** @type {any} */ each) => each.id} />`}<//>`;
}

/** The app of a job is shared as that job. @param {any} app */
export const useAppAccess = (app) => useAccess(app && sharedId(app.id, app.functions[0]?.id));

/** @param {{id: string}} props */
export default function App({ id }) {
  const shown = useResource(`/apps/${id}`, "work", "state");
  const app = shown.data;
  const sharing = useAppAccess(app);
  const isOpen = allows(sharing, "see");
  const isFailing = useProblems().some((each) => each.app_id === app?.id);
  const tab = isOpen ? query("tab", "functions") : "functions";
  const busy = (app?.functions ?? []).reduce((/** @type {number} */ sum, /** @type {any} */ each) => sum + each.inputs_running + each.inputs_queued, 0);
  const stop = app && app.state !== "stopped" && html`<${Action} text="Stop" danger seen=${app.version} path=${`/apps/${id}/stop`} what=${`Stop ${whose(app.owner, `app ${app.name}`)}?`} disabled=${lacks(sharing, "change")} done=${`${app.name} is stopped`} command=${`hostctl stop ${id}`}
    consequence=${busy ? `Its containers end, and ${busy} inputs are cancelled.` : "Its containers end. No input is waiting or running."} />`;
  return html`<${Page} title=${app?.name ?? id} badge=${app && html`<${State} state=${isFailing ? "failing" : stateOf(app)} />`} crumbs=${[["Apps", "/apps"]]} actions=${app && isOpen && html`${sharing.kind === "app" && html`<${Sharing} kind="app" of=${sharing} />`}${stop}`} command=${`hostctl app show ${id}`}>
    <${Loaded} of=${shown}>${() => html`
      ${sharing.access === "none" && html`<${Private} of=${sharing} what="app" />`}
      <${Problems} app=${app.id} />
      <${Facts} rows=${[["Id", html`<code>${app.id}</code>`], ["Kind", app.kind], ["Owner", app.owner], ["Shared with", sharedWith(sharing)], ["Environment", app.environment], ["Version", app.version], ["Begun", html`<${Ago} at=${app.created_at_us} />`], ["Tags", Object.entries(app.tags ?? {}).map((each) => each.join("=")).join(", ")], ["Why it stopped", app.reason]]} />
      <${Tabs} tabs=${[["functions", "Functions"], ...(isOpen && app.version ? [["versions", "Versions"]] : []), ...(isOpen ? [["logs", "Logs"]] : [])]} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
      ${tab === "logs" ? html`<${LogView} of=${id} />` : tab === "versions" && app.version ? html`<${Versions} app=${app} refused=${lacks(sharing, "change")} />` : html`<${Table} rows=${app.functions} columns=${COLUMNS} name="functions" id=${(/** @type {any} */ each) => each.id} />`}`}<//>
  <//>`;
}
