// Crash loops and schedules that fail.
import { html } from "../vendor/preact.js";
import { useResource } from "./live.js";
import { pageOf } from "./router.js";

/** Those of all apps. @returns {api.AppProblem[]} */
export const useProblems = () => useResource("/problems", "metrics").data?.items ?? [];

/**
 * Those of one app, or of its function of this name.
 * @param {{app?: string, name?: string}} props
 */
export function Problems({ app, name }) {
  const its = useProblems().filter(
    (each) => each.app_id === app && (!name || each.function === name),
  );
  return its.length
    ? html`<section class="attention whole panel" aria-label="Needs attention">${its.map(
        (each) => html`<p>
    <span class="state bad" aria-hidden="true">✕</span> <a href=${pageOf(each.see)}>${each.function}</a> <span>${each.text}</span></p>`,
      )}</section>`
    : null;
}
