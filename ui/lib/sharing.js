// Whether a secret or a volume is its owner's alone: as a column, and the button that changes it.
import { html } from "../vendor/preact.js";
import { Action } from "./action.js";
import { fullName, notYours, whose } from "./owners.js";

/** @param {any} row */
export const accessOf = (row) => (row.is_private ? "private" : row.is_protected ? "shared read-only" : "shared");

export const SHARING = { name: "Access", by: accessOf, of: accessOf };

/** What is everybody's cannot be private. @param {{kind: string, of: any}} props */
export function Sharing({ kind, of }) {
  const thing = whose(of.owner, `${kind} ${of.name || of.id}`);
  const words = of.is_private ? { text: "Share", what: `Share ${thing}?`, consequence: "Every user's work can use it, and read what is in it.", done: `${of.name} is shared` }
    : { text: "Make private", what: `Make ${thing} private?`, consequence: "Other users cannot begin to use it any more.", done: `${of.name} is private` };
  return of.owner ? html`<${Action} ...${words} method="PUT" path=${`/objects/${of.id}/sharing`} body=${() => ({ is_private: !of.is_private })} disabled=${notYours(of.owner)}
    command=${`hostctl ${kind} ${of.is_private ? "share" : "unshare"} ${kind === "secret" ? fullName(of) : of.name || of.id}`} />` : null;
}
