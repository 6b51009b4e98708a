import { html } from "../vendor/preact.js";
import { useResource } from "../lib/live.js";
import { Ago, Empty, Page, State } from "../lib/page.js";
import { useProblems } from "../lib/problems.js";
import { query, setQuery } from "../lib/router.js";
import { List, OWNER } from "../lib/table.js";

/** Deployed apps run until somebody stops them, others as long as their script. @param {any} app */
export const stateOf = (app) => (app.is_failing ? "failing" : app.version && app.state === "running" ? "deployed" : app.state);

/** @param {any} app @param {string} field */
const sum = (app, field) => app.functions.reduce((/** @type {number} */ total, /** @type {any} */ each) => total + each[field], 0);

const COLUMNS = [
  { name: "App", by: (/** @type {any} */ app) => app.name, of: (/** @type {any} */ app) => html`<a href=${`/apps/${app.id}`}>${app.name}</a>` },
  OWNER,
  { name: "State", by: stateOf, of: (/** @type {any} */ app) => html`<${State} state=${stateOf(app)} />` },
  { name: "Functions", grow: true, by: (/** @type {any} */ app) => app.functions.map((/** @type {any} */ each) => each.name).join(", "), of: (/** @type {any} */ app) => app.functions.map((/** @type {any} */ each) => each.name).join(", ") },
  { name: "Containers", right: true, by: (/** @type {any} */ app) => sum(app, "containers"), of: (/** @type {any} */ app) => sum(app, "containers") },
  { name: "Waiting", wide: true, right: true, by: (/** @type {any} */ app) => sum(app, "inputs_queued"), of: (/** @type {any} */ app) => sum(app, "inputs_queued") },
  { name: "Begun", wide: true, right: true, by: (/** @type {any} */ app) => app.created_at_us, of: (/** @type {any} */ app) => html`<${Ago} at=${app.created_at_us} />` },
];

export default function Apps() {
  const apps = useResource("/apps", "work", "state");
  const all = query("all") === "1";
  const box = html`<label class="check"><input type="checkbox" checked=${all} onChange=${() => setQuery({ all: all ? null : "1" })} />also stopped ones</label>`;
  const empty = html`<${Empty} title="No app runs" command="hostctl deploy app.py">An app is there while its script runs, or until you stop it when it is deployed. Jobs are in the <a style=${{ textDecoration: "underline" }} href="/queue">queue</a>.
    ${apps.data?.items.length ? html` <button class="quiet" onClick=${() => setQuery({ all: "1" })}>Show stopped ones</button>` : null}<//>`;
  const failing = new Set(useProblems().map((each) => each.app_id));
  const rows = (/** @type {any} */ data) => data.items.filter((/** @type {any} */ app) => all || app.state !== "stopped").map((/** @type {any} */ app) => (failing.has(app.id) ? { ...app, is_failing: true } : app));
  return html`<${Page} title="Apps" command="hostctl app list"><${List} resource=${apps} columns=${COLUMNS} name="apps" empty=${empty} filters=${box} rows=${rows} /><//>`;
}
