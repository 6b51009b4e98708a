import { html } from "../vendor/preact.js";
import { useResource } from "../lib/live.js";
import { commandLine } from "../lib/jobs.js";
import { Ago, Empty, Loaded, Page } from "../lib/page.js";
import { pageOf, query, setQuery } from "../lib/router.js";
import { Table } from "../lib/table.js";

/** A target leads to the thing whose id it has. The whole text is the link, since a long name hides the id. @param {string} target */
function linked(target) {
  const page = target.split(" ").map(pageOf).find(Boolean);
  return page ? html`<a href=${page} title=${target}>${target}</a>` : target;
}

/** @param {any} each */
const what = (each) => each.text || each.action;

/** @param {api.EventInfo} each */
const whose = (each) => (each.owner && ![each.user, each.target].includes(each.owner) ? ` (of ${each.owner})` : "");

const COLUMNS = [
  { name: "By", by: (/** @type {any} */ each) => each.actor, of: (/** @type {any} */ each) => each.actor + (each.issuer ? `, issued by ${each.issuer}` : "") },
  { name: "What", below: true, by: what, of: (/** @type {any} */ each) => html`<span class="clipped" title=${what(each)}>${what(each)}</span>` },
  { name: "On", wide: true, grow: true, by: (/** @type {any} */ each) => each.target, of: (/** @type {any} */ each) => html`<span title=${each.request}>${each.target ? linked(each.target) : "–"}${whose(each)}</span>` },
  { name: "Outcome", by: (/** @type {any} */ each) => each.outcome, of: (/** @type {any} */ each) => (each.outcome === "done" ? html`<span class="state calm">✓ done</span>` : html`<span class="state bad">✕ ${each.outcome}</span>`) },
  { name: "When", right: true, by: (/** @type {any} */ each) => each.at_us, of: (/** @type {any} */ each) => html`<${Ago} at=${each.at_us} />` },
];

/** The fields of the search: the parameter in the address and in the API, the flag of hostctl, the label and the input's type. */
const FIELDS = [
  ["by", "--by", "By user", "search"],
  ["about", "--about", "About a person or thing", "search"],
  ["text", "--grep", "Text", "search"],
  ["since", "--since", "Since", "date"],
  ["until", "--until", "Before", "date"],
];

/** The host searches, because the page has only the latest events. @param {string[]} field */
const parameterOf = ([key, , , type]) => (type === "date" ? [`${key}_us`, String(Math.max(Date.parse(`${query(key)}T00:00`) || 0, 0) * 1000)] : [key, query(key)]);

/** @param {string[]} field */
const input = ([key, , label, type]) => html`<label class="check">${type === "date" ? `${label} ` : ""}
  <input type=${type} placeholder=${label} aria-label=${label} value=${query(key)} onInput=${(/** @type {any} */ e) => setQuery({ [key]: e.target.value || null })} /></label>`;

export default function Events() {
  const hasSandboxes = query("sandboxes") !== "0";
  const given = FIELDS.filter(([key]) => query(key));
  const search = new URLSearchParams([["limit", "1000"], ...(hasSandboxes ? [] : [["sandboxes", "0"]]), ...given.map(parameterOf)]);
  const events = useResource(`/events?${search}`, "metrics");
  const words = ["hostctl", "events", ...given.flatMap(([key, flag]) => [flag, query(key)]), ...(hasSandboxes ? [] : ["--no-sandboxes"])];
  const empty = given.length ? html`<${Empty} title="No event matches" />` : html`<${Empty} title="Nothing was changed yet">Whatever people and programs change is listed here.<//>`;
  return html`<${Page} title="Events" command=${commandLine(words)}>
    <div class="toolbar">
      ${FIELDS.map(input)}
      <label class="check"><input type="checkbox" checked=${hasSandboxes} onChange=${() => setQuery({ sandboxes: hasSandboxes ? "0" : null })} />also those of sandboxes</label>
    </div>
    <${Loaded} of=${events}>${(/** @type {api.Page<api.EventInfo>} */ data) => (data.items.length ? html`<${Table} rows=${data.items} columns=${COLUMNS} name="events" />` : empty)}<//>
  <//>`;
}
