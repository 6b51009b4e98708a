// Cloud pools: what runs and what it costs, against which budget, and why a pool launches nothing.
import { html } from "../vendor/preact.js";
import { Action } from "../lib/action.js";
import { bytes, digits, dollars, duration } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { Ago, Empty, Loaded, Meter, Page, State, Tabs, Until } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
import { Table } from "../lib/table.js";

const TABS = [
  ["pools", "Pools"],
  ["costs", "Costs"],
];
const ADD = [
  "hostctl cloud add gpus",
  "--provider aws",
  "--region us-east-1",
  "--type g6.xlarge",
  "--max 2 --budget-month 200",
].join(" \\\n  ");
const CLOUDS = /** @type {Record<string, string>} */ ({ aws: "EC2", gcp: "GCE" });

export default function Cloud() {
  // Costs grow without a change of the state.
  const pools = useResource("/cloud/pools", "state", "metrics");
  const tab = query("tab", "pools");
  return html`<${Page} title="Cloud" command=${tab === "costs" ? "hostctl cloud costs" : "hostctl cloud list"}>
    <${Loaded} of=${pools}>${(/** @type {api.Page<api.PoolInfo>} */ { items }) =>
      items.length
        ? html`<${Totals} pools=${items} />
      <${Tabs} tabs=${TABS} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
      ${tab === "costs" ? html`<${Costs} />` : items.map((/** @type {api.PoolInfo} */ info) => html`<${Pool} key=${info.pool.name} info=${info} />`)}
      <p class="muted">Costs are estimates: hours and traffic to the lab, by days and months of UTC. Disks and addresses are extra.</p>`
        : html`<${Empty} title="No cloud pool" command=${ADD}>With one, work that would wait for the lab runs on instances of EC2 or GCE, within a budget.<//>`}<//>
  <//>`;
}

/** @param {{pools: api.PoolInfo[]}} props */
function Totals({ pools }) {
  const sum = (/** @type {(info: api.PoolInfo) => number} */ value) =>
    pools.reduce((total, info) => total + value(info), 0);
  const instances = sum((info) => info.instances);
  const tiles = [
    [digits(instances), instances === 1 ? "instance" : "instances"],
    [dollars(sum((info) => info.price)), "an hour now"],
    [dollars(sum((info) => info.day.spent)), "today"],
    [dollars(sum((info) => info.month.spent)), "this month"],
  ];
  return html`<div class="tiles now">${tiles.map(([figure, text]) => html`<div class="tile"><strong>${figure}</strong><span>${text}</span></div>`)}</div>`;
}

/** What stops launches is what is spent and reserved together. @param {api.BudgetUse} use */
const shareOf = (use) => (use.spent + use.reserved) / (use.budget ?? Infinity);

/** @param {{name: string, use: api.BudgetUse}} props */
const Budget = ({ name, use }) => html`<div class="tile"><span>${name}</span>
  <strong>${dollars(use.spent)} <small>${use.budget == null ? "no budget" : `of ${dollars(use.budget)}`}</small></strong>
  ${use.budget == null ? null : html`<${Meter} share=${shareOf(use)} />`}
  ${use.reserved ? html`<span>${dollars(use.reserved)} more reserved</span>` : null}
</div>`;

/** When it entered the phase that it is in. @param {api.LaunchInfo} launch */
const sinceOf = (launch) => launch.phases.at(-1)?.at_us ?? launch.created_at_us;

/** @type {import("../lib/table.js").Column<api.LaunchInfo>[]} */
const INSTANCES = [
  {
    name: "Instance",
    by: (each) => each.id,
    of: (each) =>
      html`<a href=${`/cloud/${each.id}`} title=${each.id}>${each.offer.type} <span class="mono">${each.id.slice(-4)}</span></a>`,
  },
  { name: "Phase", by: (each) => each.phase, of: (each) => html`<${State} state=${each.phase} />` },
  { name: "Since", wide: true, by: sinceOf, of: (each) => html`<${Ago} at=${sinceOf(each)} />` },
  { name: "Zone", wide: true, by: (each) => each.offer.zone, of: (each) => each.offer.zone },
  {
    name: "For",
    wide: true,
    by: (each) => each.user,
    of: (each) => (each.purpose === "work" ? each.user || "–" : `cloud ${each.purpose}`),
  },
  {
    name: "Why",
    wide: true,
    grow: true,
    by: (each) => each.reason,
    of: (each) => html`<span title=${each.reason}>${each.reason}</span>`,
  },
  {
    name: "Containers",
    wide: true,
    right: true,
    by: (each) => each.containers,
    of: (each) => (each.phase === "gone" ? "–" : each.containers),
  },
  { name: "Cost", right: true, by: (each) => each.cost, of: (each) => dollars(each.cost) },
];

/** @param {{info: api.PoolInfo}} props */
function Pool({ info }) {
  const { pool } = info;
  const about = [
    `${CLOUDS[pool.provider]} ${pool.region}`,
    pool.is_spot ? "spot" : "on demand",
    pool.types.map((type) => type.name).join(", "),
  ];
  return html`<section class="pool" aria-label=${`Pool ${pool.name}`}>
    <header><h2>${pool.name} <${State} state=${info.state.replaceAll("_", " ")} /> <span class="muted">${about.join(" · ")}</span></h2><${Pause} info=${info} /></header>
    ${info.reason ? html`<p class="banner warn">${info.reason}</p>` : null}
    ${info.rests.length ? html`<${Refusals} rests=${info.rests} />` : null}
    <div class="tiles use">
      <div class="tile"><span>Instances</span><strong>${info.instances} <small>of ${pool.max}</small></strong><${Meter} share=${info.instances / pool.max} calm /><span>a boot takes ${duration(Math.round(info.boot_s) * 1e6)}</span></div>
      <${Budget} name="Today" use=${info.day} /><${Budget} name="This month" use=${info.month} />
    </div>
    ${info.launches.length ? html`<${Table} rows=${info.launches} columns=${INSTANCES} name=${`instances of ${pool.name}`} id=${(/** @type {api.LaunchInfo} */ each) => each.id} />` : html`<p class="muted">It has launched nothing lately.</p>`}
  </section>`;
}

/**
 * One line for each: a quota refuses many types and zones at once.
 * @param {{rests: api.Rest[]}} props
 */
function Refusals({ rests }) {
  const names = (/** @type {api.Rest[]} */ its, /** @type {"type" | "zone"} */ key) =>
    [...new Set(its.map((rest) => rest[key]))].join(", ");
  return html`<ul class="checks panel" aria-label="Refused by the cloud">${[
    ...new Set(rests.map((rest) => rest.reason)),
  ].map((reason) => {
    const its = rests.filter((rest) => rest.reason === reason);
    return html`<li><${State} state="warn" /><div><strong>${names(its, "type")} in ${names(its, "zone")}</strong> is tried again <${Until} at=${Math.min(...its.map((rest) => rest.until_us))} /><p class="muted">${reason}</p></div></li>`;
  })}</ul>`;
}

/** @param {{info: api.PoolInfo}} props */
function Pause({ info }) {
  const { name } = info.pool;
  const change = { method: "PATCH", path: `/cloud/pools/${name}`, needs: "admin" };
  if (info.state === "removing") return null;
  return info.state === "paused"
    ? html`<${Action} text="Resume" ...${change} body=${() => ({ is_paused: false })} what=${`Resume ${name}?`} done=${`${name} may launch again`} command=${`hostctl cloud resume ${name}`}
        consequence="It launches instances again when work waits, within its budget." />`
    : html`<${Action} text="Pause" ...${change} body=${() => ({ is_paused: true })} what=${`Pause ${name}?`} done=${`${name} launches nothing`} command=${`hostctl cloud pause ${name}`}
        consequence="It launches nothing more. Its instances take no new work, and end after what they have." />`;
}

/** @param {string} name @param {"day" | "month"} period */
const spent = (name, period) => ({
  name,
  right: true,
  by: (/** @type {api.Spending} */ row) => row[period].spent,
  of: (/** @type {api.Spending} */ { [period]: use }) =>
    use.budget == null
      ? dollars(use.spent)
      : html`<${Meter} share=${shareOf(use)} />${dollars(use.spent)} of ${dollars(use.budget)}`,
});

const POOL = {
  name: "Pool",
  by: (/** @type {{pool: string}} */ row) => row.pool,
  of: (/** @type {{pool: string}} */ row) => row.pool,
};
const SPENDING = [
  POOL,
  {
    name: "User",
    by: (/** @type {api.Spending} */ row) => row.user,
    of: (/** @type {api.Spending} */ row) => row.user || html`<span class="muted">all</span>`,
  },
  spent("Today", "day"),
  spent("This month", "month"),
];
const DAYS = [
  {
    name: "Day",
    by: (/** @type {api.DayCost} */ row) => row.day,
    of: (/** @type {api.DayCost} */ row) => row.day,
  },
  POOL,
  {
    name: "Cost",
    right: true,
    by: (/** @type {api.DayCost} */ row) => row.dollars,
    of: (/** @type {api.DayCost} */ row) => dollars(row.dollars),
  },
];

function Costs() {
  const costs = useResource("/cloud/costs", "state", "metrics");
  return html`<${Loaded} of=${costs}>${(/** @type {api.Costs} */ data) => {
    const sent = Object.entries(data.sent_to_lab_bytes).map(
      ([pool, size]) => `${bytes(size)} by ${pool}`,
    );
    return html`<div class="spending"><${Table} rows=${data.spending} columns=${SPENDING} name="spending" id=${(/** @type {api.Spending} */ row) => `${row.pool} ${row.user}`} /></div>
      ${sent.length ? html`<p>Sent to the lab this month: ${sent.join(", ")}.</p>` : null}
      ${data.days.length ? html`<h2>By day</h2><${Table} rows=${[...data.days].reverse()} columns=${DAYS} name="days" id=${(/** @type {api.DayCost} */ row) => `${row.pool} ${row.day}`} />` : null}`;
  }}<//>`;
}
