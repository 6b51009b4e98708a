// One schedule: a calendar of its due times, from which a run is opened or repeated.
import { html } from "../vendor/preact.js";
import { allows, lacks, PRIVATE } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { useResource } from "../lib/live.js";
import { Ago, Empty, Facts, Loaded, Page, State, Until } from "../lib/page.js";
import { query } from "../lib/router.js";
import { List } from "../lib/table.js";
import { Actions, ownerPage, runPage, stateOf, useScheduleAccess, when } from "./schedules.js";

const WEEKDAYS = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
/** A day shows its states in this order, the worst first. */
const STATES = [
  "failed",
  "missed",
  "skipped",
  "cancelled",
  "running",
  "waiting",
  "unknown",
  "succeeded",
];
const DAY_RUNS = 1500;

/** @param {string} month such as 2027-01 @param {number} steps */
function moved(month, steps) {
  const first = new Date(`${month}-01T00:00Z`);
  first.setUTCMonth(first.getUTCMonth() + steps);
  return first.toISOString().slice(0, 7);
}

/** @param {{days: api.ScheduleDay[], chosen: string}} props */
function Month({ days, chosen }) {
  const month = days[0].date.slice(0, 7);
  const first = new Date(`${days[0].date}T00:00Z`);
  const title = first.toLocaleDateString("en", { month: "long", year: "numeric", timeZone: "UTC" });
  const blanks = (first.getUTCDay() + 6) % 7;
  return html`<section class="panel calendar" aria-label="Calendar">
    <header>
      <a href=${`?month=${moved(month, -1)}`} aria-label="Previous month">‹ Earlier</a>
      <h2>${title}</h2>
      <a href=${`?month=${moved(month, 1)}`} aria-label="Next month">Later ›</a>
    </header>
    <div class="days">
      ${WEEKDAYS.map((name) => html`<span class="muted" aria-hidden="true">${name}</span>`)}
      ${Array.from({ length: blanks }, () => html`<span></span>`)}
      ${days.map((day) => html`<${Day} key=${day.date} day=${day} isChosen=${day.date === chosen} />`)}
    </div>
  </section>`;
}

/** @param {{day: api.ScheduleDay, isChosen: boolean}} props */
function Day({ day, isChosen }) {
  const states = STATES.filter((state) => day.counts[state]);
  const total = states.reduce((sum, state) => sum + day.counts[state], 0);
  const text = states.map((state) => `${day.counts[state]} ${state}`).join(", ") || "no runs";
  const target = `?month=${day.date.slice(0, 7)}&day=${day.date}`;
  return html`<a href=${target} aria-label=${`${day.date}: ${text}`} title=${text} aria-current=${isChosen ? "date" : null}>
    <span>${Number(day.date.slice(8))}</span>
    ${states.map((state) => html`<span>${total > 1 ? `${day.counts[state]} ` : ""}<${State} state=${state} /></span>`)}
  </a>`;
}

/**
 * The runs of one day, or the latest ones.
 * @param {{schedule: api.ScheduleInfo, day: string, disabled: string}} props
 */
function Runs({ schedule, day, disabled }) {
  const range = day
    ? `?first=${encodeURIComponent(day)}&last=${encodeURIComponent(day)}&limit=${DAY_RUNS}`
    : "?limit=10";
  const runs = useResource(`/schedules/${schedule.id}/runs${range}`, "state", "work");
  const backfill = `/schedules/${schedule.id}/backfill`;
  /** @param {api.ScheduleRun} run */
  const repeat = (run) => {
    if (run.state === "waiting" || run.state === "running") return null;
    const text = run.id ? "Run again" : "Run";
    return html`<${Action} text=${text} what=${`${text} for ${run.due.slice(0, 19).replace("T", " ")}?`} path=${backfill}
      consequence="The run gets this due time, and the present version of the code." body=${() => ({ first: run.due, last: run.due })}
      command=${`hostctl schedule run ${schedule.function} --from ${run.due} --to ${run.due}`} disabled=${disabled} seen=${run.id} done="The run is queued" />`;
  };
  /** @type {{name: string, of: (run: api.ScheduleRun) => unknown, [option: string]: unknown}[]} */
  const columns = [
    {
      name: "Due",
      of: (run) =>
        html`<time title=${run.due}>${run.due.slice(day ? 11 : 0, 19).replace("T", " ")}</time>`,
    },
    { name: "State", of: (run) => html`<${State} state=${run.state} />` },
    { name: "Run", of: (run) => (run.id ? html`<a href=${runPage(schedule, run)}>Open</a>` : "–") },
    {
      name: "Reason",
      grow: true,
      wide: true,
      of: (run) => html`<span title=${run.reason}>${run.reason}</span>`,
    },
    { name: "Started by", wide: true, of: (run) => (run.id ? run.cause : "–") },
    { name: "Age", wide: true, right: true, of: (run) => html`<${Ago} at=${run.at_us} />` },
    { name: "Actions", silent: true, right: true, of: repeat },
  ];
  const runDay = html`<${Action} text="Run this day" what=${`Run the due times of ${day}?`} path=${backfill} body=${() => ({ first: day, last: day })}
    command=${`hostctl schedule run ${schedule.function} --from ${day} --to ${day}`} disabled=${disabled} done="The runs are queued" />`;
  const empty = html`<${Empty} title=${day ? "Nothing has run for this day" : "It has not been due yet"}>${day ? runDay : null}<//>`;
  const isCut = day && runs.data?.items.length === DAY_RUNS;
  return html`<h2>${day ? `${isCut ? "The last runs" : "Runs"} of ${day}` : "The latest runs"}</h2>
    <${List} resource=${runs} columns=${columns} name="runs" id=${(/** @type {api.ScheduleRun} */ run) => run.due} empty=${empty} />`;
}

/** @param {{schedule: api.ScheduleInfo}} props */
function Calendar({ schedule }) {
  const sharing = useScheduleAccess(schedule);
  const path = `/schedules/${schedule.id}/days?month=${encodeURIComponent(query("month"))}`;
  const days = useResource(allows(sharing, "see") ? path : null, "state", "work");
  if (sharing.access === "none") return html`<p class="muted">${PRIVATE}</p>`;
  const day = query("day");
  return html`<${Loaded} of=${days}>${(
    /** @type {{items: api.ScheduleDay[]}} */ data,
  ) => html`<${Month} days=${data.items} chosen=${day} />
    <${Runs} schedule=${schedule} day=${day} disabled=${lacks(sharing, "change")} />`}<//>`;
}

/** @param {{id: string}} props */
export default function Schedule({ id }) {
  const schedules = useResource("/schedules", "state", "metrics");
  /** @type {api.ScheduleInfo | undefined} */
  const schedule = schedules.data?.items.find(
    (/** @type {api.ScheduleInfo} */ each) => each.id === id,
  );
  const crumbs = [["Schedules", "/schedules"]];
  if (!schedule) {
    const gone = () =>
      html`<${Empty} title="This schedule has ended">Its app was stopped, or its job was cancelled or submitted again.<//>`;
    return html`<${Page} title="Schedule" crumbs=${crumbs}><${Loaded} of=${schedules}>${gone}<//><//>`;
  }
  const facts = [
    ["When", when(schedule.schedule)],
    ["Next", html`<${Until} at=${schedule.next_at_us} />`],
    [
      id.startsWith("fc-") ? "Job" : "App",
      html`<a href=${ownerPage(schedule)}>${id.startsWith("fc-") ? schedule.function : schedule.function.slice(0, schedule.function.lastIndexOf("."))}</a>`,
    ],
    ["Owner", schedule.owner],
  ];
  return html`<${Page} title=${schedule.function} crumbs=${crumbs} badge=${html`<${State} state=${stateOf(schedule)} />`}
    actions=${html`<${Actions} each=${schedule} isWhole />`} command=${`hostctl schedule history ${schedule.function}`}>
    <${Facts} rows=${facts} />
    <${Calendar} schedule=${schedule} />
  <//>`;
}
