import { html } from "../vendor/preact.js";
import { useResource } from "../lib/live.js";
import { Ago, Empty, Page } from "../lib/page.js";
import { pageOf, query, setQuery } from "../lib/router.js";
import { List } from "../lib/table.js";

/** Ids lead to what they name, while that is there. @param {string} target */
const linked = (target) => target.split(" ").map((part) => html`${pageOf(part) ? html`<a class="mono" href=${pageOf(part)}>${part}</a>` : part} `);

/** @param {any} each */
const what = (each) => each.text || each.action;

const COLUMNS = [
  { name: "By", wide: true, by: (/** @type {any} */ each) => each.actor, of: (/** @type {any} */ each) => each.actor },
  { name: "What", by: what, of: (/** @type {any} */ each) => html`<span class="clipped" title=${what(each)}>${what(each)}</span>` },
  { name: "On", wide: true, grow: true, by: (/** @type {any} */ each) => each.target, of: (/** @type {any} */ each) => html`<span title=${each.request}>${each.target ? linked(each.target) : "–"}</span>` },
  { name: "Outcome", by: (/** @type {any} */ each) => each.outcome, of: (/** @type {any} */ each) => (each.outcome === "done" ? html`<span class="state calm">✓ done</span>` : html`<span class="state bad">✕ ${each.outcome}</span>`) },
  { name: "When", right: true, by: (/** @type {any} */ each) => each.at_us, of: (/** @type {any} */ each) => html`<${Ago} at=${each.at_us} />` },
];

export default function Events() {
  const hasSandboxes = query("sandboxes") !== "0";
  const events = useResource(`/events?limit=1000${hasSandboxes ? "" : "&sandboxes=0"}`, "metrics");
  const choice = html`<label class="check"><input type="checkbox" checked=${hasSandboxes} onChange=${() => setQuery({ sandboxes: hasSandboxes ? "0" : null })} />also those of sandboxes</label>`;
  const empty = html`<${Empty} title="Nothing was changed yet">Whatever people and programs change is listed here.<//>`;
  return html`<${Page} title="Events" command=${`hostctl events${hasSandboxes ? "" : " --no-sandboxes"}`}><${List} resource=${events} columns=${COLUMNS} name="events" filters=${choice} empty=${empty} /><//>`;
}
