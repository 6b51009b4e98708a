// What the person may do with a thing, and what a page says in place of what is private.
import { html } from "../vendor/preact.js";
import { commandLine } from "./fmt.js";
import { useResource } from "./live.js";
import { wordsFor } from "./owners.js";
import { refusal, who } from "./session.js";

/** @typedef {api.SharingInfo["access"]} Access */
/** @typedef {{owner?: string, access?: Access}} Accessed A record that has the caller's access. */

/** What a list shows in place of a text that the host has left out. */
export const PRIVATE = "(private)";

/** Each level includes those before it. @type {Access[]} */
const LEVELS = ["none", "see", "read", "change", "own"];

/** An access that is not known yet allows nothing. @param {Accessed} of @param {Access} needed */
export const allows = (of, needed) => LEVELS.indexOf(of.access ?? "none") >= LEVELS.indexOf(needed);

/**
 * Say why the person lacks a level of access, or return "" if they have it.
 * @param {Accessed} of @param {Access} needed
 */
export function lacks(of, needed) {
  if (allows(of, needed)) return "";
  if (!of.access) return "the host has not yet said what you may do";
  if (needed === "own") return `only ${of.owner} and operators may do this`;
  return `${of.owner} has not shared it with you to ${needed === "change" ? "change" : "read"}`;
}

/**
 * Ask whose a thing is and what the person may do with it. `access` is undefined until that is
 * known. If the host cannot tell, nothing is held back, so the page's own request says why.
 * @param {string | null | undefined} id
 * @returns {Partial<api.SharingInfo>}
 */
export function useAccess(id) {
  const { data, error } = useResource(id ? `/sharing/${encodeURIComponent(id)}` : null, "state");
  return data ?? (error || !refusal("operator") ? { access: "own" } : {});
}

/**
 * Say why the person may not open the content of a job. A viewer needs it shared by name.
 * @param {api.JobDetails} job
 */
export const notOpen = (job) =>
  job.is_shared_by_name ? "" : lacks(job, "read") || refusal("user");

const KNOWN_BY_NAME = ["volume", "dict", "queue", "secret"];

/**
 * @param {string} kind @param {"share" | "unshare"} verb
 * @param {import("./owners.js").Named} thing @param {string[]} options
 * @param {string} [runner] who would type it, by default the person at this browser
 */
export function sharingCommand(kind, verb, thing, options, runner) {
  const target = KNOWN_BY_NAME.includes(kind) ? wordsFor(thing, runner) : [thing.id];
  return commandLine(["hostctl", kind === "call" ? "calls" : kind, verb, ...target, ...options]);
}

/**
 * The sentence that stands for the private parts of a colleague's thing.
 * @param {{of: Partial<api.SharingInfo>, what?: string}} props
 *   of: what its owner would share, which has no id if nothing can be shared;
 *   what: the kind that the page shows, if that is another one
 */
export function Private({ of, what = of.kind }) {
  const { kind = "", id, owner } = of;
  const words = ["--with", who.value?.name ?? "USER"];
  const command = id && sharingCommand(kind, "share", { ...of, id }, words, owner);
  const it = what === kind ? "it" : `its ${kind}`;
  return html`<p class="private" role="note">
    This ${what} is private${
      command
        ? html`, and ${owner} can share ${it} with you: <code>${command}</code>`
        : ` to ${owner} and operators.`
    }
  </p>`;
}
