// Where the time of a call went: one bar for each phase, beside its figure.
import { html } from "../vendor/preact.js";
import { duration } from "./fmt.js";

/** Phase to [group, what happens in it]; the order is that of the API. */
const PHASES = /** @type {Record<string, [string, string]>} */ ({
  earlier_attempts: ["wait", "earlier attempts"],
  queue: ["wait", "waiting for a container"], place: ["wait", "choosing where it runs"], cloud_launch: ["wait", "starting a machine"],
  template: ["code", "preparing the memory snapshot"],
  image_index: ["start", "opening the image's index"], mount: ["start", "mounting the image"], overlay: ["start", "making a private root"],
  runc_create: ["start", "creating the container"], boot: ["start", "starting Python"], connect: ["start", "connecting to the host"],
  fetch_code: ["code", "getting your code"], import: ["code", "importing your module"], enter: ["code", "running enter hooks"],
  input_load: ["run", "opening the arguments"], run: ["run", "running your code"], output_store: ["run", "packing the result"],
  deliver: ["wait", "bringing the result back"],
});

/** Twice as long as usual, and long enough to be felt. */
const [SLOW_RATIO, SLOW_US] = [2, 20_000];

/** What each phase took in the middle one of these calls. @param {any[]} calls @returns {Record<string, number>} */
export function usual(calls) {
  const middle = (/** @type {number[]} */ values) => values.sort((a, b) => a - b)[Math.floor(values.length / 2)];
  return Object.fromEntries(Object.keys(PHASES).map((name) => [name, middle(calls.map((call) => call.phases_us[name] ?? 0)) ?? 0]));
}

/** @param {{phases: Record<string, number>, others?: Record<string, number> | null}} props phase to microseconds; others: the same of other calls */
export function Waterfall({ phases, others }) {
  const shown = Object.keys(PHASES).filter((name) => phases[name]);
  const total = shown.reduce((sum, name) => sum + phases[name], 0);
  let before = 0;
  return html`<table class="waterfall">
    <caption>Where ${duration(total)} went</caption>
    ${others ? html`<thead><tr><th><span class="unseen">Phase</span></th><td></td><th class="right">this call</th><th class="right">usually</th></tr></thead>` : null}
    <tbody>${shown.map((name) => {
      const [group, text] = PHASES[name];
      const from = (before / total) * 100;
      const share = (phases[name] / total) * 100;
      const isSlow = others && phases[name] > SLOW_US && phases[name] > SLOW_RATIO * others[name];
      before += phases[name];
      return html`<tr>
        <th scope="row">${text}<small>${name}</small></th>
        <td class="bars" aria-hidden="true"><span class=${group} style=${{ marginLeft: `${Math.min(from, 99.5)}%`, width: `${Math.max(share, 0.5)}%` }}></span></td>
        <td class="right">${isSlow ? html`<strong class="state wait" title="longer than usual">▲ ${duration(phases[name])}</strong>` : duration(phases[name])}</td>
        ${others ? html`<td class="right muted">${duration(others[name])}</td>` : null}
      </tr>`;
    })}</tbody>
  </table>`;
}
