// Whether a volume is versioned or live: the choice, the change, and a live one's facts.
import { html } from "../vendor/preact.js";
import { Action } from "./action.js";
import { Field } from "./form.js";
import { useResource } from "./live.js";
import { notYours, typedName } from "./owners.js";
import { Ago, Facts } from "./page.js";

/** @typedef {import("./form.js").Form} Form */
/** @typedef {{id: string, name: string, owner: string, is_live: boolean}} Volume */
/**
 * @typedef {object} LiveVolume
 * @property {string} host
 * @property {boolean} is_host_away
 * @property {boolean} is_shared
 * @property {number | null} saved_at_us
 * @property {string[]} users
 * @property {string[]} notes
 */

/** @type {Record<string, {label: string, text: string}>} */
const KINDS = {
  versioned: {
    label: "Versioned",
    text: "It suits data sets and models. Each job reads one version from its own host's disk.",
  },
  live: {
    label: "Live",
    text:
      "It suits runs: all work shares one directory, through NFS. Appends from several jobs" +
      " need a lock, and SQLite's WAL mode needs a volume on one host.",
  },
  "one-host": {
    label: "Live, on one host",
    text: "It is a plain directory, and all work that mounts it runs on its host.",
  },
};

const kindOf = (/** @type {Volume} */ volume) => (volume.is_live ? "live" : "versioned");
export const KIND = { name: "Kind", by: kindOf, of: kindOf };
export const flagOf = (/** @type {string} */ kind) => ` --${kind}`;
export const liveSettings = (/** @type {string} */ kind) =>
  kind === "versioned" ? null : { is_one_host: kind === "one-host" };

/** The field "kind" with its explanation. @param {Form} form */
export function kindChoice({ values }) {
  const options = Object.entries(KINDS).map(([key, each]) => [key, each.label]);
  return html`<${Field} name="kind" label="Kind" options=${options} />
    <p>${KINDS[values.kind].text}</p>`;
}

/** @param {{volume: Volume}} props */
export function ChangeKind({ volume }) {
  /** @param {Form} form */
  const command = ({ values }) =>
    `hostctl volume convert ${typedName(volume)}${flagOf(values.kind)}`;
  return html`<${Action} text="Change kind" method="PUT" path=${`/volumes/${volume.id}/kind`}
    what=${`Change the kind of volume ${volume.name}?`} disabled=${notYours(volume.owner)}
    fields=${{ kind: volume.is_live ? "versioned" : "live" }} command=${command}
    body=${(/** @type {Form} */ { values }) => ({ live: liveSettings(values.kind) })}
    consequence=${
      `It is ${kindOf(volume)} now, and keeps its files and versions.` +
      " No work may have it mounted."
    }
    done="Its kind is changed">${kindChoice}<//>`;
}

/** @param {{id: string, rows: [string, string][]}} props */
export function LiveFacts({ id, rows }) {
  /** @type {LiveVolume | undefined} */
  const live = useResource(`/volumes/${id}/kind`, "state").data?.live;
  const more = live
    ? [
        ["Kind", live.is_shared ? "live, on all hosts" : "live, on one host"],
        ["Host", live.is_host_away ? `${live.host} (away)` : live.host],
        ["Saved", live.saved_at_us ? html`<${Ago} at=${live.saved_at_us} />` : "all its files"],
        ["Mounted by", live.users.join(", ") || "nobody"],
      ]
    : [];
  return html`<${Facts} rows=${[...rows, ...more]} />
    ${live?.notes.map((note) => html`<p>Note: ${note}.</p>`)}`;
}
