import { html } from "../vendor/preact.js";
import { allows, lacks, PRIVATE, useAccess } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { duration } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { Ago, Empty, Page, State, Until } from "../lib/page.js";
import { refusal, who } from "../lib/session.js";
import { List, OWNER } from "../lib/table.js";

const DAYS = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];
const NUMBER = /^\d+$/;

/** Cron begins its count anew with each hour. @param {number} step minutes */
function stepsInWords(step) {
  if (60 % step === 0) return `every ${step} minutes`;
  const minutes = Array.from({ length: Math.ceil(60 / step) }, (_, at) => `:${String(at * step).padStart(2, "0")}`);
  return `every hour at ${minutes.join(", ")}`;
}

/** The usual cron expressions in words; others as they are. @param {string} cron */
export function words(cron) {
  const [minute, hour, day, month, weekday] = cron.trim().split(/\s+/);
  const every = /^\*\/(\d+)$/.exec(minute);
  if (month !== "*" || (day !== "*" && weekday !== "*")) return cron;
  const days = weekday === "*" ? (NUMBER.test(day) ? `on day ${day} of each month` : day === "*" ? "every day" : "") : weekday.split(",").map((part) => part.split("-").map((each) => DAYS[Number(each)]).join(" to ")).join(", ");
  if (!days || days.includes("undefined")) return cron;
  if (hour === "*" && days === "every day") return minute === "*" ? "every minute" : every ? stepsInWords(Number(every[1])) : NUMBER.test(minute) ? `every hour at :${minute.padStart(2, "0")}` : cron;
  return NUMBER.test(minute) && NUMBER.test(hour) ? `${days} at ${hour.padStart(2, "0")}:${minute.padStart(2, "0")}` : cron;
}

/** In words. @param {any} schedule */
export const when = ({ cron, timezone, months, seconds }) => (cron ? `${words(cron)} (${timezone})` : `every ${[months && `${months} months`, seconds && duration(seconds * 1e6)].filter(Boolean).join(" and ")}`);

/** Only a colleague's schedule costs a request. @param {any} each @returns {Partial<api.SharingInfo>} */
export function useScheduleAccess(each) {
  const isOwn = !each.owner || each.owner === who.value?.name || !refusal("operator");
  const asked = useAccess(isOwn ? null : each.id.startsWith("fc-") ? each.id : each.app_id);
  return isOwn ? { access: "own" } : asked;
}

/** @param {api.ScheduleInfo} each */
export const ownerPage = (each) => (each.id.startsWith("fc-") ? `/jobs/${each.id}` : `/apps/${each.app_id}`);

/** @param {api.ScheduleInfo} schedule @param {api.ScheduleRun} run */
export const runPage = (schedule, run) => `/${schedule.id.startsWith("fc-") ? "jobs" : "calls"}/${run.id}`;

/** @param {{each: any, isWhole?: boolean}} props isWhole: also the actions for which a list has no room */
export function Actions({ each, isWhole }) {
  const disabled = lacks(useScheduleAccess(each), "change");
  return html`<${Action} text="Run now" path=${`/schedules/${each.id}/run`} disabled=${disabled} done=${`${each.function} runs`} />
    ${each.is_paused ? html`<${Action} text="Resume" path=${`/schedules/${each.id}/resume`} disabled=${disabled} done="It goes on" />` : html`<${Action} text="Pause" path=${`/schedules/${each.id}/pause`} disabled=${disabled} done="It is paused" />`}
    ${isWhole ? html`<${Action} text="Cancel runs" danger what=${`Cancel the waiting and running runs of ${each.function}?`} consequence="The schedule itself goes on." path=${`/schedules/${each.id}/cancel`} command=${`hostctl schedule cancel ${each.function}`} disabled=${disabled} done="Its runs are cancelled" />` : null}`;
}

/** @param {any} each */
export const stateOf = (each) => (each.is_paused && each.state === "ok" ? "paused" : each.state);

const COLUMNS = [
  { name: "Name", by: (/** @type {any} */ each) => each.function, of: (/** @type {any} */ each) => html`<a href=${`/schedules/${each.id}`}>${each.function}</a>` },
  OWNER,
  { name: "When", grow: true, by: (/** @type {any} */ each) => when(each.schedule), of: (/** @type {any} */ each) => html`<span title=${each.schedule.cron}>${when(each.schedule)}</span>` },
  { name: "State", by: stateOf, of: (/** @type {any} */ each) => html`<${State} state=${stateOf(each)} />` },
  { name: "Next", right: true, by: (/** @type {any} */ each) => each.next_at_us ?? Infinity, of: (/** @type {any} */ each) => html`<${Until} at=${each.next_at_us} />` },
  { name: "Lately", wide: true, of: (/** @type {any} */ each) => html`<${Lately} schedule=${each} />` },
  { name: "Actions", silent: true, right: true, of: (/** @type {any} */ each) => html`<${Actions} each=${each} />` },
];

const MARKS = /** @type {Record<string, string>} */ ({ succeeded: "✓", running: "●", waiting: "◔", failed: "✕", skipped: "○", missed: "○" });
const LATELY = 10;

/** The last times at which it was due, the latest last. @param {{schedule: api.ScheduleInfo}} props */
function Lately({ schedule }) {
  const sharing = useScheduleAccess(schedule);
  /** @type {api.ScheduleRun[]} */
  const runs = useResource(allows(sharing, "see") ? `/schedules/${schedule.id}/runs?limit=${LATELY}` : null, "state").data?.items ?? [];
  if (sharing.access === "none") return html`<span class="muted">${PRIVATE}</span>`;
  return runs.length ? html`<span class="fires">${[...runs].reverse().map((run) => {
    const text = `${run.due.slice(0, 16).replace("T", " ")}: ${[run.state, run.reason].filter(Boolean).join(", ")}`;
    const target = run.id ? runPage(schedule, run) : `/schedules/${schedule.id}?month=${run.due.slice(0, 7)}&day=${run.due.slice(0, 10)}`;
    const isBad = ["failed", "skipped", "missed"].includes(run.state);
    return html`<a class=${isBad ? "state bad" : null} href=${target} title=${text} aria-label=${text}>${MARKS[run.state] ?? "■"}</a>`;
  })}</span>` : "–";
}

const EXAMPLE = `@app.function(schedule=hostd.Cron("0 8 * * 1-5", timezone="Europe/Berlin"))
def report(): ...

# hostctl deploy report.py`;

export default function Schedules() {
  const schedules = useResource("/schedules", "state", "metrics");
  const empty = html`<${Empty} title="Nothing is scheduled" command=${EXAMPLE}>Functions of deployed apps can run by themselves, and so can jobs with hostctl submit --schedule.<//>`;
  return html`<${Page} title="Schedules" command="hostctl schedule list"><${List} resource=${schedules} columns=${COLUMNS} name="schedules" empty=${empty} /><//>`;
}
