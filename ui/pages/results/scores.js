// The column of scores in lists of jobs.
import { html, useMemo, useRef } from "../../vendor/preact.js";
import { useResource } from "../../lib/live.js";
import { Table } from "../../lib/table.js";
import { numbersAmong } from "./numbers.js";

const IDS_AT_ONCE = 200;

/**
 * A table of jobs, which gets a column of scores if any ended job has one.
 * @param {{
 *   rows: api.JobInfo[], columns: import("../../lib/table.js").Column<api.JobInfo>[], name: string,
 *   rowPx?: number,
 * }} props
 */
export function ScoredJobs({ rows, columns, ...rest }) {
  const ids = rows
    .filter((job) => job.ended_at_us)
    .map((job) => job.id)
    .slice(0, IDS_AT_ONCE);
  /** @type {api.JobScore[] | undefined} */
  const found = useResource(ids.length ? `/scores?jobs=${ids}` : null, "metrics").data?.items;
  // The column stays while the scores of a changed list are on their way.
  const last = useRef(found);
  const scores = (last.current = ids.length ? (found ?? last.current) : undefined);
  const all = useMemo(() => {
    if (!scores?.length) return columns;
    const at = columns.findIndex((each) => each.name === "State") + 1;
    return [...columns.slice(0, at), scoreColumn(scores), ...columns.slice(at)];
  }, [scores, columns]);
  return html`<${Table} rows=${rows} columns=${all} ...${rest} />`;
}

/** @param {api.JobScore[]} scores */
function scoreColumn(scores) {
  const byId = new Map(scores.map((score) => [score.id, score]));
  const spell = numbersAmong(scores.map((score) => score.value));
  /** @param {api.JobInfo} job */
  const cell = (job) => {
    const score = job.ended_at_us && byId.get(job.id);
    if (!score) return null;
    const doubt = score.is_doubtful ? "; the job's page says why it may mislead" : "";
    return html`<div class="two score" title=${`${score.metric} of ${score.run}${doubt}`}>
      <div>${spell(score.value)}${score.is_doubtful ? "?" : ""}</div>
      <small>${score.metric}</small>
    </div>`;
  };
  const by = (/** @type {api.JobInfo} */ job) => byId.get(job.id)?.value ?? NaN;
  return { name: "Score", right: true, below: true, by, of: cell };
}
