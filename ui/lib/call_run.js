// A run is a call with its nested calls. These parts show its first failure, and its calls with
// their states and times.
import { html } from "../vendor/preact.js";
import { digits, duration } from "./fmt.js";
import { State } from "./page.js";

const INDENTED_DEPTH_MAX = 12;
const INDENT_PX = 18;

/**
 * @typedef {{call_id: string, function: string, depth: number, calls: number, state: string,
 * created_at_us: number, finished_at_us: number | null, inputs_total: number, inputs_done: number,
 * inputs_failed: number}} Row
 */
/**
 * @typedef {{call_id: string, function: string, input: number | null, at_us: number, error:
 * {detail?: string, traceback?: string} | null}} Failure
 */
/**
 * @typedef {{rows: Row[], first_failure: Failure | null, until_us: number, is_truncated: boolean}}
 * Run
 */

/** @param {{run: Run}} props */
export function FirstFailure({ run }) {
  const failure = run.first_failure;
  if (!failure) return null;
  const what =
    failure.input === null ? failure.function : `input ${failure.input} of ${failure.function}`;
  const after = duration(Math.max(failure.at_us - run.rows[0].created_at_us, 0));
  const { detail, traceback } = failure.error ?? {};
  return html`<section class="explain failed first-failure" aria-label="First failure">
    <strong>First failure: <a href=${`/calls/${failure.call_id}`}>${what}</a>, ${after} into the run</strong>
    ${detail ? html`<p>${detail}</p>` : null}
    ${traceback ? html`<details><summary>Traceback</summary><pre class="text" tabindex="0">${traceback}</pre></details>` : null}
  </section>`;
}

/** @param {{run: Run}} props */
export function RunCalls({ run }) {
  const began = run.rows[0].created_at_us;
  return html`<div class="sideways" tabindex="0"><table class="attempts run-calls">
    <caption>Calls of this run${run.is_truncated ? ". There are more: open a call to see those below it." : ""}</caption>
    <thead><tr>${["Function", "State", "Inputs done", "Began after", "Took"].map((name) => html`<th scope="col">${name}</th>`)}<td></td></tr></thead>
    <tbody>${run.rows.map((row) => html`<${RunRow} key=${row.call_id} row=${row} began=${began} until=${run.until_us} />`)}</tbody>
  </table></div>`;
}

/**
 * @param {{row: Row, began: number, until: number}} props began and until: the times of the whole
 * run
 */
function RunRow({ row, began, until }) {
  const total = Math.max(until - began, 1);
  const start = Math.max(row.created_at_us - began, 0);
  const length = Math.max((row.finished_at_us ?? until) - row.created_at_us, 0);
  const left = Math.min((start / total) * 100, 99.5);
  const place = {
    marginLeft: `${left}%`,
    width: `${Math.min((length / total) * 100, 100 - left)}%`,
  };
  const colour =
    row.state === "failed" ? "bad" : ["queued", "cancelled"].includes(row.state) ? "wait" : "run";
  return html`<tr>
    <td style=${{ paddingLeft: `${Math.min(row.depth, INDENTED_DEPTH_MAX) * INDENT_PX}px` }}>
      ${row.depth ? html`<a href=${`/calls/${row.call_id}`}>${row.function}</a>` : row.function}
      ${row.calls > 1 ? html`<span class="muted"> (${digits(row.calls)} calls)</span>` : null}
    </td>
    <td><${State} state=${row.state} /></td>
    <td>${digits(row.inputs_done)} of ${digits(row.inputs_total)}${row.inputs_failed ? `, ${digits(row.inputs_failed)} failed` : ""}</td>
    <td>${start ? duration(start) : ""}</td>
    <td>${duration(length)}</td>
    <td class="bars" aria-hidden="true"><span class=${colour} style=${place}></span></td>
  </tr>`;
}
