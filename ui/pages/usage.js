// GPU-hours and core-hours by user, group and week: what was held, and how much of it was used.
import { html } from "../vendor/preact.js";
import { digits } from "../lib/fmt.js";
import { commandLine } from "../lib/jobs.js";
import { useResource } from "../lib/live.js";
import { isMine, Mine } from "../lib/owners.js";
import { Empty, Loaded, Meter, Page, Tabs } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
import { Table } from "../lib/table.js";

/** @typedef {"gpu" | "core"} Unit */

const BY = [
  ["user", "By user"],
  ["group", "By group"],
  ["week", "By week"],
  ["week,user", "By week and user"],
  ["kind", "By kind of work"],
];
const PERIODS = [
  ["1w", "This week"],
  ["4w", "4 weeks"],
  ["13w", "13 weeks"],
  ["52w", "52 weeks"],
  ["9999w", "All time"],
];
const KEYS = /** @type {Record<string, [string, string]>} */ ({
  user: ["User", "everybody"],
  group: ["Group", "no group"],
  week: ["Week of", ""],
  kind: ["Kind", ""],
});

/** @param {number} value */
const hours = (value) => (value && value < 0.005 ? "<0.01" : digits(value));

/** Used of held, from 0; null: nothing was held. @param {api.UsageRow} row @param {Unit} what */
const shareOf = (row, what) =>
  row[`${what}_hours_held`] ? row[`${what}_hours_used`] / row[`${what}_hours_held`] : null;

/** @param {Unit} what @param {string} title */
const figures = (what, title) => [
  {
    name: `${title}-hours held`,
    right: true,
    by: (/** @type {api.UsageRow} */ row) => row[`${what}_hours_held`],
    of: (/** @type {api.UsageRow} */ row) => hours(row[`${what}_hours_held`]),
  },
  {
    name: `${title}-hours used`,
    right: true,
    by: (/** @type {api.UsageRow} */ row) => row[`${what}_hours_used`],
    of: (/** @type {api.UsageRow} */ row) => hours(row[`${what}_hours_used`]),
  },
  {
    name: `${title}s busy`,
    wide: true,
    right: true,
    by: (/** @type {api.UsageRow} */ row) => shareOf(row, what) ?? -1,
    of: (/** @type {api.UsageRow} */ row) => {
      const share = shareOf(row, what);
      return share == null
        ? "–"
        : html`<${Meter} share=${share} calm /><span class="percent">${Math.round(share * 100)} %</span>`;
    },
  },
];

/** @param {"user" | "group" | "week" | "kind"} key */
const keyColumn = (key) => ({
  name: KEYS[key][0],
  by: (/** @type {api.UsageRow} */ row) => row[key],
  of: (/** @type {api.UsageRow} */ row) =>
    row[key] || html`<span class="muted">${KEYS[key][1]}</span>`,
});

export default function Usage() {
  const [by, since, search] = [query("by", "user"), query("since", "4w"), query("q")];
  const asked = new URLSearchParams({ by, since, ...(isMine() && { mine: "1" }) });
  // Asking makes the host record what is new, which changes the state: so no topic.
  const usage = useResource(`/usage?${asked}`);
  return html`<${Page} title="Usage" command=${`hostctl usage ${commandLine(["--by", by, "--since", since])}${isMine() ? " --mine" : ""}`} actions=${html`<a class="button" download="" href=${`/api/v1/usage.csv?${asked}`}>Download CSV</a>`}>
    <div class="toolbar">
      <select aria-label="Period" onChange=${(/** @type {{target: HTMLInputElement}} */ e) => setQuery({ since: e.target.value })}>
        ${[...PERIODS, ...(PERIODS.some(([id]) => id === since) ? [] : [[since, since]])].map(([id, text]) => html`<option value=${id} selected=${id === since}>${text}</option>`)}
      </select>
      <input type="search" placeholder="Search the table" aria-label="Search the table" value=${search} onInput=${(/** @type {{target: HTMLInputElement}} */ e) => setQuery({ q: e.target.value })} />
      <${Mine} />
    </div>
    <${Loaded} of=${usage}>${(
      /** @type {api.UsageReport & {by: Parameters<typeof keyColumn>[0][], total: Record<string, number>}} */ data,
    ) => html`
      <div class="tiles">${[
        ["gpu", "GPU"],
        ["core", "core"],
      ].flatMap(([what, name]) =>
        ["held", "used"].map(
          (how) =>
            html`<div class="tile"><strong>${hours(data.total[`${what}_hours_${how}`])}</strong><span>${name}-hours ${how}</span></div>`,
        ),
      )}</div>
      <${Tabs} tabs=${BY} chosen=${by} choose=${(/** @type {string} */ to) => setQuery({ by: to })} />
      ${
        data.items.length
          ? html`<${Table} rows=${data.items} columns=${[...data.by.map(keyColumn), ...figures("gpu", "GPU"), ...figures("core", "Core")]} name="usage" id=${(/** @type {api.UsageRow} */ row) => row.id} search=${search} />`
          : html`<${Empty} title="Nothing was held in this time">Jobs, functions, sandboxes, shells and builds count here.<//>`
      }
      <p class="muted">From ${data.since} to ${data.until}, UTC. Held is what work had for itself; used is how much of that time it computed.</p>`}<//>
  <//>`;
}
