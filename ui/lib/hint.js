// The hint of an error, with links to the manual that this host serves.
import { html } from "../vendor/preact.js";

const MENTION = /\bdocs\/([\w/-]+)\.md(#[\w-]+)?/;

/** @param {string} place @param {string} text */
const manualLink = (place, text) => html`<a href=${`/manual/${place}`} target="_blank">${text}</a>`;

/**
 * Links the page that the hint names. Otherwise it links the explanation of the error's code, which
 * only errors of a host have.
 * @param {{hint?: string | null, code?: string, status?: number}} props
 */
export function Hint({ hint, code, status }) {
  const text = hint ?? "";
  const found = MENTION.exec(text);
  if (found)
    return html`${text.slice(0, found.index)}${manualLink(found[1] + (found[2] ?? ""), "the manual")}${text.slice(found.index + found[0].length)}`;
  return html`${text} ${code && status ? manualLink(`reference/errors#${code}`, "About this error") : null}`;
}
