// How far a running job is, and when it is expected to end.
import { html } from "../vendor/preact.js";
import { span } from "./jobs.js";

/**
 * Returns a text such as "57 % done, ends in about 3 min, step 57 of 100". The counts come last,
 * because a narrow cell cuts the end off.
 * @param {api.JobProgress | null | undefined} progress
 */
export function progressOf(progress) {
  if (!progress) return "";
  const parts = [];
  if (progress.fraction != null) parts.push(`${Math.floor(progress.fraction * 100 + 1e-6)} % done`);
  if (progress.ends_in_s != null) parts.push(`ends in about ${span(progress.ends_in_s)}`);
  if (progress.at_least_s != null) parts.push(`needs at least ${span(progress.at_least_s)} more`);
  if (progress.text) parts.push(progress.text);
  return parts.join(", ");
}

/** @param {{of: api.JobProgress | null | undefined}} props */
export function Progress({ of }) {
  const text = progressOf(of);
  if (!of || !text) return null;
  const percent = Math.floor((of.fraction ?? 0) * 100);
  return html`<p class="use whole">
    <span class="muted">Progress: </span>${text}
    ${
      of.fraction != null &&
      html`<span class="meter" role="progressbar" aria-label="Progress" aria-valuenow=${percent}>
      <span style=${{ width: `${percent}%` }} />
    </span>`
    }
  </p>`;
}
