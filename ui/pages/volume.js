// A volume: its files, the versions that it has had, and its conflicts.
import { html } from "../vendor/preact.js";
import { allows, lacks, Private, useAccess } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { Conflicts } from "../lib/conflicts.js";
import { bytes, commandLine, count, digits } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { typedName, whose } from "../lib/owners.js";
import { Ago, Facts, Loaded, Page, State, Tabs } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
import { sharedWith, Sharing } from "../lib/sharing.js";
import { Table } from "../lib/table.js";
import { VolumeFiles } from "../lib/volume_files.js";
import { ChangeKind, LiveFacts } from "../lib/volume_kind.js";

/** @param {api.ObjectInfo} volume */
const titleOf = (volume) => whose(volume.owner, `volume ${volume.name || volume.id}`);

/** @param {api.ObjectInfo} volume */
const actionsOf = (volume) => html`
  <${ChangeKind} volume=${volume} /><${Sharing} kind="volume" of=${volume} />
  <${Action} text="Delete" danger method="DELETE" path=${`/objects/${volume.id}?if_unused=1`}
    what=${`Delete ${titleOf(volume)}?`} disabled=${lacks(volume, "own")}
    typed=${volume.name || volume.id} done="The volume is deleted" opens=${() => "/volumes"}
    consequence="For a day it can be brought back; then all its files and versions are lost."
    command=${`hostctl volume delete ${typedName(volume)}`} />`;

/** @param {api.ObjectInfo} volume @param {string} tab */
function commandOf(volume, tab) {
  const [name, path] = [typedName(volume), commandLine([`/${query("path")}`])];
  if (tab === "conflicts") return `hostctl volume conflicts ${name}`;
  if (tab === "versions") return `hostctl volume versions ${name}`;
  if (query("version")) return `hostctl volume get ${name} ${path} --version ${query("version")}`;
  return `hostctl volume ls ${name} ${path}`;
}

/** @param {{id: string}} props */
export default function Volume({ id }) {
  const sharing = useAccess(id);
  const shown = useResource(allows(sharing, "read") ? `/objects/${id}` : null, "state");
  const conflicts = useResource(shown.data ? `/volumes/${id}/conflicts` : null, "state");
  const lost = conflicts.data?.items.length;
  const tab = query("tab", "files");
  const tabs = [
    ["files", "Files"],
    ["versions", "Versions"],
    ["conflicts", lost ? `Conflicts (${digits(lost)})` : "Conflicts"],
  ];
  /** @param {api.ObjectInfo} volume */
  function drawTab(volume) {
    if (tab === "conflicts") return html`<${Conflicts} volume=${volume} shown=${conflicts} />`;
    if (tab === "versions") return html`<${Usage} id=${id} /><${Versions} volume=${volume} />`;
    return html`${query("version") && html`<${Earlier} id=${id} />`}
      <${VolumeFiles} volume=${volume} />`;
  }
  /** @param {api.ObjectInfo} volume */
  const draw = (volume) => html`
    <${volume.is_live ? LiveFacts : Facts} id=${id}
      rows=${[
        ["Owner", volume.owner || "everybody"],
        ["Shared with", sharedWith(volume)],
      ]} />
    <${Tabs} tabs=${tabs} chosen=${tab}
      choose=${(/** @type {string} */ to) => setQuery({ tab: to, version: null })} />
    ${drawTab(volume)}`;
  return html`<${Page} title=${shown.data?.name || sharing.name || id}
    crumbs=${[["Volumes", "/volumes"]]} actions=${shown.data && actionsOf(shown.data)}
    command=${shown.data && commandOf(shown.data, tab)}>
    ${
      sharing.access === "none"
        ? html`<${Private} of=${sharing} />`
        : html`<${Loaded} of=${shown}>${draw}<//>`
    }
  <//>`;
}

/** @param {api.VolumeVersion} version */
function authorOf({ writer, author }) {
  if (writer === "live") return "its directory";
  if (!writer) return author || "a client";
  return html`${author && `${author}'s `}<a href=${`/containers/${writer}`}>container</a>`;
}

/** Says which earlier version is open. @param {{id: string}} props */
function Earlier({ id }) {
  /** @type {api.VolumeVersion[]} */
  const versions = useResource(`/volumes/${id}/versions`, "state").data?.items ?? [];
  const version = versions.find((each) => String(each.version) === query("version"));
  const origin = version && html`, written by ${authorOf(version)} <${Ago} at=${version.at_us} />`;
  return html`<p class="banner" role="note">
    This is version ${query("version")}${origin}. <a href=${`/volumes/${id}`}>Go to the newest.</a>
  </p>`;
}

/** @param {{volume: api.ObjectInfo}} props */
function Versions({ volume }) {
  const shown = useResource(`/volumes/${volume.id}/versions`, "state");
  /** @type {api.VolumeVersion | undefined} */
  const newest = shown.data?.items[0];
  // A container commits every few seconds, so only another writer counts as a change.
  const seen = newest?.writer || newest?.version;
  /** @param {api.VolumeVersion} each */
  const restore = ({ version }) => html`<${Action} text="Restore" disabled=${lacks(volume, "own")}
    path=${`/volumes/${volume.id}/restore`} body=${() => ({ version })} seen=${seen}
    what=${`Restore version ${version} of ${titleOf(volume)}?`} done=${`Version ${version} is back`}
    consequence=${
      "The volume gets exactly its files, and newer ones stay only in their versions." +
      " To get single files back, open the version instead."
    }
    command=${`hostctl volume restore ${typedName(volume)} ${version}`} />`;
  /** @param {api.VolumeVersion} each */
  const link = ({ version }) =>
    html`<a href=${`/volumes/${volume.id}?version=${version}`}>Version ${version}</a>`;
  /** @type {import("../lib/table.js").Column<api.VolumeVersion>[]} */
  const columns = [
    { name: "Version", of: link },
    {
      name: "Now",
      silent: true,
      wide: true,
      of: (e) => e === newest && html`<${State} state="live" />`,
    },
    { name: "Files", right: true, wide: true, of: (each) => digits(each.entries) },
    { name: "Size", right: true, wide: true, of: (each) => bytes(each.size_bytes) },
    { name: "Written by", grow: true, of: authorOf },
    { name: "Read by", wide: true, of: readersOf },
    { name: "When", right: true, of: (each) => html`<${Ago} at=${each.at_us} />` },
    { name: "Actions", silent: true, right: true, of: (each) => each !== newest && restore(each) },
  ];
  /** @param {api.Page<api.VolumeVersion>} page */
  const draw = ({ items }) => html`<${Table} rows=${items} columns=${columns} name="versions"
    id=${(/** @type {api.VolumeVersion} */ each) => String(each.version)} />`;
  return html`<${Loaded} of=${shown}>${draw}<//>`;
}

/** @param {api.VolumeVersion} version */
function readersOf({ jobs, models, is_retained: isRetained }) {
  const readers = [...(jobs ? [count(jobs, "job")] : []), ...models.map((e) => `model ${e}`)];
  return (readers.join(", ") || "–") + (isRetained ? " (kept while there is room)" : "");
}

/**
 * This is asked for once, since the host reads every version's index.
 * @param {{id: string}} props
 */
function Usage({ id }) {
  /** @param {api.VolumeUsage} use */
  function draw(use) {
    const rows = [
      ["Newest version", bytes(use.logical_bytes)],
      ["All versions on disk", bytes(use.physical_bytes)],
      ["Garbage", bytes(use.garbage_bytes)],
      ["Quota", use.quota_bytes === null ? "none" : bytes(use.quota_bytes)],
    ];
    return html`<${Facts} rows=${rows} />`;
  }
  return html`<${Loaded} of=${useResource(`/volumes/${id}/usage`)}>${draw}<//>`;
}
