// With whom a thing of any kind is shared: in words, as a column, and the dialog that changes it.
import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { allows, lacks, sharingCommand } from "./access.js";
import { obstacleTo } from "./action.js";
import { change as sendChange } from "./api.js";
import { Refused } from "./form.js";
import { changed, useResource } from "./live.js";
import { whose } from "./owners.js";
import { Loaded } from "./page.js";

/**
 * @typedef {import("./access.js").Accessed & {
 *   id: string, name?: string, environment?: string, shared_with?: api.Grant[], owners?: string[],
 * }} Shareable
 * @typedef {{grantees: string[], access: string, with_variables?: boolean}} Change
 */

const LAB = "*";

/**
 * What readers may do, and what "change" adds, in the words of `hostctl KIND share --help`.
 * A test compares them.
 * @type {Record<string, [string, string]>}
 */
const RIGHTS = {
  volume: ["download its files, and mount it read-only", "write to it"],
  dict: ["read its entries", "set and delete entries"],
  queue: ["count and look at its items", "put and take items"],
  secret: ["give it to their work", "replace its values"],
  image: [
    "run it, build on it and look into it. Later images of the same name are shared too",
    "delete it",
  ],
  app: [
    "read its log and its runs, call its functions, and open its web endpoints",
    "deploy, roll back, scale and stop it, run its schedules, and get its alerts",
  ],
  job: [
    "read its command, log, results, code and saved files, and replay it with their own rights." +
      " They never get your home, secrets, private volumes or host directories",
    "cancel, hold, release and rerun it, and change its limits",
  ],
  call: ["read its log, its result and its files", "cancel and retry it"],
  sandbox: ["read its output and its files", "run commands in it, connect to its ports and end it"],
};

/** @param {string} grantee */
const partyOf = (grantee) => (grantee === LAB ? "the lab" : grantee);

/** @param {api.Grant} grant */
function grantText({ grantee, access, has_variables }) {
  const level = access === "see" ? "read, without files" : access;
  return `${partyOf(grantee)} (${level}${has_variables ? ", with variables" : ""})`;
}

/**
 * Say with whom a thing is shared, such as "bob (change), the lab (read)". Strangers are not told.
 * @param {Partial<Shareable>} of
 */
export function sharedWith(of) {
  if (!of.shared_with || of.access === "none") return "";
  if (!of.owner && !of.owners?.length) return "everybody";
  return of.shared_with.map(grantText).join(", ") || "nobody";
}

/** @type {import("./table.js").Column<Shareable>} */
export const SHARING = {
  name: "Shared with",
  by: sharedWith,
  of: (row) => html`<div class="grantees" title=${sharedWith(row)}>${sharedWith(row)}</div>`,
};

/**
 * The button that opens the dialog. A thing without an owner is everybody's, and has none.
 * @param {{kind: string, of: Shareable}} props
 */
export function Sharing({ kind, of }) {
  const [isOpen, setOpen] = useState(false);
  if (!of.owner) return null;
  const obstacle = lacks(of, "own") || obstacleTo("user");
  const open = () => setOpen(true);
  return html`<button data-once disabled=${!!obstacle} title=${obstacle}
      onClick=${open}>Share</button>
    ${
      isOpen &&
      allows(of, "own") &&
      html`<${Dialog} kind=${kind} of=${of} close=${() => setOpen(false)} />`
    }`;
}

/** Send changes, and keep what the last one has answered. @param {string} id */
function useChanges(id) {
  /** @typedef {{isBusy?: boolean, notes?: string[], error?: unknown}} Outcome */
  const [outcome, setOutcome] = useState(/** @type {Outcome} */ ({}));
  /** @param {Change} change */
  async function send(change) {
    setOutcome({ isBusy: true });
    try {
      setOutcome({ notes: (await sendChange("POST", `/sharing/${id}`, change)).notes });
    } catch (error) {
      setOutcome({ error });
    }
    // A grant is also gone if the host objects that the person still has access in another way.
    changed(["state", "work"]);
  }
  return { ...outcome, send };
}

/** @param {{kind: string, of: Shareable, close: () => void}} props */
function Dialog({ kind, of, close }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useEffect(() => dialog.current?.showModal(), []);
  const shown = useResource(`/sharing/${of.id}`, "state");
  const { isBusy, notes, error, send } = useChanges(of.id);
  /** @type {api.Grant[]} */
  const grants = shown.data?.shared_with ?? [];
  const { change, fields } = useNewGrant(kind, grants);
  const title = `Share ${whose(of.owner, `${kind} ${of.name || of.id}`)}`;
  const isBlocked = isBusy || !shown.data || !!obstacleTo("user");
  /** @param {string[]} grantees */
  const remove = (grantees) => ({
    type: "button",
    disabled: isBlocked,
    title: sharingCommand(
      kind,
      "unshare",
      of,
      grantees.flatMap((each) => ["--with", each]),
    ),
    onClick: () => send({ grantees, access: "none" }),
  });
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    send(change);
  };
  const list = () => html`<ul class="grants" aria-label="Shared with">
    ${grants.map(
      (grant) => html`<li key=${grant.grantee}><span>${grantText(grant)}</span>
      <button aria-label=${`Remove ${partyOf(grant.grantee)}`} ...${remove([grant.grantee])}>
        Remove</button></li>`,
    )}
    ${!grants.length && html`<li class="muted">It is shared with nobody.</li>`}
  </ul>`;
  return html`<dialog ref=${dialog} onClose=${close} aria-label=${title}>
    <form onSubmit=${submit}>
      <h2>${title}</h2>
      <${Loaded} of=${shown}>${list}<//>
      ${fields}
      <p class="muted">On a command line: ${""}
        <code>${sharingCommand(kind, "share", of, optionsOf(change))}</code></p>
      <div role="status">${notes?.map((note) => html`<p class="banner">Note: ${note}</p>`)}</div>
      <${Refused} error=${error} />
      <menu>
        ${grants.length > 0 && html`<button class="danger" ...${remove([])}>Remove all</button>`}
        <button type="button" class="quiet" onClick=${close}>Back</button>
        <button class="primary" disabled=${isBlocked}>Share</button>
      </menu>
    </form>
  </dialog>`;
}

/** @param {Change} change */
const optionsOf = ({ grantees: [grantee], access, with_variables }) => [
  ...(grantee === LAB ? [] : ["--with", grantee || "USER"]),
  ...(access === "change" ? ["--change"] : []),
  ...(with_variables ? ["--variables"] : []),
];

/**
 * Return the fields for one grant, and the change that they describe. What the person has not
 * touched follows the grant that the chosen party has at present.
 * @param {string} kind @param {api.Grant[]} grants
 */
function useNewGrant(kind, grants) {
  /** @type {api.ShareInfo[]} */
  const shares = useResource("/shares").data?.items ?? [];
  /** @type {api.UserInfo[]} */
  const users = useResource("/users").data?.items ?? [];
  const groups = shares.filter((each) => each.kind === "group").map((each) => `@${each.name}`);
  const [party, setParty] = useState("");
  const [person, setPerson] = useState("");
  const [edits, setEdits] = useState(/** @type {{access?: string, variables?: boolean}} */ ({}));
  const grantee = party || person.trim();
  const present = grants.find((each) => each.grantee === grantee);
  const access = edits.access ?? (present?.access === "change" ? "change" : "read");
  const variables = edits.variables ?? !!present?.has_variables;
  /** @param {(value: string) => void} set */
  const into =
    (set) =>
    (/** @type {{target: HTMLInputElement}} */ { target }) =>
      set(target.value);
  /** @param {string} level @param {string} text */
  const choice = (level, text) => html`<label class="check">
    <input type="radio" name="access" checked=${access === level}
      onChange=${() => setEdits({ ...edits, access: level })} />
    <span><strong>To ${level}.</strong> ${text}.</span>
  </label>`;
  const fields = html`
    <label>With <select value=${party} onChange=${into(setParty)}>
      <option value="">a person</option>
      ${groups.map((group) => html`<option value=${group}>the group ${group}</option>`)}
      <option value=${LAB}>the lab</option>
    </select></label>
    ${
      !party &&
      html`<label>User name
        <input required autofocus list="people" autocomplete="off" value=${person}
          onInput=${into(setPerson)} /></label>
      <datalist id="people">${users.map((user) => html`<option value=${user.name} />`)}</datalist>`
    }
    <fieldset class="levels"><legend class="unseen">What they may do</legend>
      ${choice("read", `They may ${RIGHTS[kind][0]}`)}
      ${choice("change", `They may also ${RIGHTS[kind][1]}`)}
      ${
        kind === "job" &&
        html`<label class="check">
        <input type="checkbox" checked=${variables}
          onChange=${() => setEdits({ ...edits, variables: !variables })} />
        <span>Also give replays the values of its variables.</span>
      </label>`
      }
    </fieldset>`;
  return { change: { grantees: [grantee], access, with_variables: variables }, fields };
}
