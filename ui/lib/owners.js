// Whose things are: in questions, in what may be changed, and as a filter of lists.
import { html } from "../vendor/preact.js";
import { commandLine } from "./fmt.js";
import { query, setQuery } from "./router.js";
import { hasOwnership, refusal, who } from "./session.js";

/**
 * "ada's job resnet": how a question names a thing.
 * @param {string | undefined} owner none: everybody
 * @param {string} thing
 */
export const whose = (owner, thing) => `${owner || "everybody"}'s ${thing}`;

/**
 * Why this person may not change a thing of this owner; empty: they may.
 * @param {string | undefined} owner
 */
export const notYours = (owner) =>
  hasOwnership.value && owner && owner !== who.value?.name && refusal("operator")
    ? `only ${owner} and operators may do this`
    : "";

/**
 * The name that means this very thing, although colleagues may have namesakes.
 * @param {{name: string, owner?: string}} thing
 */
export const fullName = ({ name, owner }, user = who.value?.name) =>
  owner && owner !== user ? `${owner}/${name}` : name;

/** @typedef {{id: string, name?: string, owner?: string, environment?: string}} Named */

/**
 * The words by which hostctl finds this very object.
 * @param {Named} thing
 * @param {string} [user] who types them
 */
export const wordsFor = ({ id, name, owner, environment = "main" }, user) =>
  !name
    ? [id]
    : [fullName({ name, owner }, user), ...(environment === "main" ? [] : ["--env", environment])];

/** The same, as it is typed. @param {Named} thing */
export const typedName = (thing) => commandLine(wordsFor(thing));

export const isMine = () => query("mine") === "1";

export const Mine = () =>
  html`<label class="check"><input type="checkbox" checked=${isMine()} onChange=${() => setQuery({ mine: isMine() ? null : "1", user: null })} />mine</label>`;

/** Search by user, and "mine"; both are in the address. */
export const OwnerFilter = () =>
  html`<input type="search" class="user" placeholder="User" aria-label="User" value=${query("user")} onInput=${(/** @type {{target: HTMLInputElement}} */ e) => setQuery({ user: e.target.value, mine: null })} /><${Mine} />`;

/**
 * The rows that the filter lets through; without one the same array.
 * @template {{owner?: string}} Row
 * @param {Row[]} rows
 */
export function ofOwner(rows) {
  const part = query("user").trim().toLowerCase();
  if (isMine()) return rows.filter((row) => row.owner === who.value?.name);
  return part ? rows.filter((row) => (row.owner ?? "").toLowerCase().includes(part)) : rows;
}
