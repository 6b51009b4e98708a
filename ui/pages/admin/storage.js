// What the lab stores: whether it has enough copies, its last backup, and whose it is.
import { html } from "../../vendor/preact.js";
import { Action } from "../../lib/action.js";
import { bytes, count, digits } from "../../lib/fmt.js";
import { span } from "../../lib/jobs.js";
import { useResource } from "../../lib/live.js";
import { Ago, Facts, Loaded, State } from "../../lib/page.js";
import { Table } from "../../lib/table.js";

/** @type {import("../../lib/table.js").Column<api.HostCopies>[]} */
const HOSTS = [
  { name: "Host", of: (host) => html`<a href=${`/hosts/${host.id}?tab=store`}>${host.name}</a>` },
  {
    name: "State",
    grow: true,
    of: (host) => html`<${State} state=${host.is_away ? "unreachable" : "ready"} />`,
  },
  { name: "Owns", wide: true, right: true, of: (host) => `${digits(host.owned_share * 100)} %` },
  { name: "Holds", right: true, of: (host) => bytes(host.is_away ? null : host.held_bytes) },
  { name: "Capacity", wide: true, right: true, of: (host) => bytes(host.capacity_bytes || null) },
];

/** @type {import("../../lib/table.js").Column<api.UserDisk>[]} */
const USERS = [
  { name: "User", grow: true, by: (user) => user.name, of: (user) => user.name || "(shared)" },
  { name: "Stores", right: true, by: (user) => user.bytes, of: (user) => bytes(user.bytes) },
  { name: "Toward the quota", wide: true, right: true, of: (user) => bytes(user.charged_bytes) },
  { name: "Quota", right: true, of: (user) => bytes(user.quota_bytes) },
];

/** @param {string} text */
const warning = (text) => html`<p class="banner warn whole">${text}</p>`;

/** @param {api.CopyReport} report */
function drawCopies(report) {
  const facts = [
    ["Content", bytes(report.bytes)],
    ["Copies of each file", report.copies],
    ["Hosts that may fail", report.hosts_may_fail],
    ["Lacks copies", report.lacking_blobs ? bytes(report.lacking_bytes) : "nothing"],
    ["Being copied", report.moving_bytes ? bytes(report.moving_bytes) : null],
    ["Counted", html`<${Ago} at=${report.counted_at_us} />`],
  ];
  return html`
    ${report.lacking_blobs + report.lost_blobs > 0 && warning(report.summary)}
    ${report.obstacles.map(warning)}
    ${report.lost.map((each) => warning(`On no host: ${each.name} ${each.paths.join(", ")}`))}
    ${report.away?.map((each) => warning(`Away: ${each.name} ${each.paths.join(", ")}`))}
    <div class="panel"><${Facts} rows=${facts} /></div>
    <${Table} rows=${report.hosts} columns=${HOSTS} name="holders" />`;
}

/** @param {api.BackupStatus} status */
function drawBackups({ plan, running, last, items }) {
  if (!plan) {
    return html`${warning("The lab makes no backups.")}
      <p>To begin, run <code>hostctl backup set DESTINATION</code> on a host.</p>`;
  }
  const newest = items.at(0);
  const schedule = plan.every_s ? `every ${span(plan.every_s)}` : "only on request";
  const facts = [
    ["Last backup", newest ? html`<${Ago} at=${newest.at_us} />` : "none yet"],
    ["Size", newest && bytes(newest.size_bytes)],
    ["Destination", plan.destination],
    ["Schedule", plan.is_paused ? "paused" : schedule],
    ["Kept", `${items.length} of at most ${plan.keep}`],
    ["The next one began", running && html`<${Ago} at=${running.begun_at_us} />`],
  ];
  const missing = newest?.missing_count ? count(newest.missing_count, "object") : "";
  return html`
    ${last?.problem && warning(`The last attempt failed: ${last.problem}`)}
    ${missing && warning(`The last backup lacks ${missing}: ${newest?.missing.join(", ")}`)}
    ${plan.is_paused && warning("After a restore, backups wait for: hostctl backup resume")}
    <div class="panel"><${Facts} rows=${facts} /></div>`;
}

export function BackUp() {
  /** @type {api.BackupStatus | undefined} */
  const status = useResource("/backups", "state").data;
  const obstacle = status?.plan ? status.running && "a backup is running" : "no destination is set";
  return html`<${Action} text="Back up now" needs="admin" path="/backups" body=${() => ({})}
    disabled=${obstacle} done="The backup has begun" />`;
}

/** @param {api.UserDisk} user */
const nameOf = (user) => user.name;

/** @param {api.LabDisk} disk */
const drawUsers = ({ users }) =>
  users.length
    ? html`<${Table} rows=${users} columns=${USERS} name="owners" id=${nameOf} />`
    : html`<p class="muted">Nobody stores anything yet.</p>`;

export function Storage() {
  // The leader reads the list of all files for this, so it is asked only when the page opens.
  const disk = useResource("/cluster/disk");
  return html`
    <h2>Copies</h2>
    <${Loaded} of=${useResource("/cluster/copies", "metrics")}>${drawCopies}<//>
    <h2>Backups</h2>
    <${Loaded} of=${useResource("/backups", "state")}>${drawBackups}<//>
    <h2>Who stores how much</h2>
    <${Loaded} of=${disk}>${drawUsers}<//>`;
}
