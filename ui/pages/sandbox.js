import { html } from "../vendor/preact.js";
import { allows, lacks, Private, useAccess } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { Files } from "../lib/files.js";
import { useResource } from "../lib/live.js";
import { whose } from "../lib/owners.js";
import { Ago, Facts, Loaded, Page, State, Tabs } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
import { Commands } from "../lib/sandbox_commands.js";
import { refusal } from "../lib/session.js";
import { sharedWith, Sharing } from "../lib/sharing.js";
import { Terminal } from "../lib/terminal.js";

/** @param {{id: string}} props */
export default function Sandbox({ id }) {
  const sharing = useAccess(id);
  const shown = useResource(allows(sharing, "read") ? `/sandboxes/${id}` : null, "state", "metrics");
  const one = shown.data;
  const runs = one?.state === "running";
  const thing = whose(one?.owner, `sandbox ${one?.name ?? id}`);
  const refused = refusal("user") || lacks(sharing, "change");
  const tab = query("tab", runs && !refused ? "run" : "about");
  const snapshot = runs && html`<${Action} text="Snapshot" path=${`/sandboxes/${id}/snapshot`} what=${`Make an image of the files of ${thing}?`} disabled=${refused} command=${`hostctl sandbox snapshot ${id}`} done="The snapshot is among the images" opens=${(/** @type {{image_id: string}} */ made) => `/images/${made.image_id}`}
    consequence="New sandboxes and functions can begin with what is in it now. It goes on." />`;
  const end = runs && html`<${Action} text="End" danger path=${`/sandboxes/${id}/terminate`} what=${`End ${thing}?`} disabled=${refused} done="The sandbox has ended" command=${`hostctl sandbox stop ${id}`}
    consequence="Its files are lost, unless a snapshot was made." />`;
  const tabs = [...(runs ? [["run", "Commands"], ["terminal", "Terminal"], ["files", "Files"]] : []), ["about", "About"]];
  return html`<${Page} title=${one?.name ?? id} badge=${one && html`<${State} state=${one.state} />`} crumbs=${[["Sandboxes", "/sandboxes"]]} actions=${one && html`<${Sharing} kind="sandbox" of=${{ ...one, access: sharing.access }} />${snapshot}${end}`} command=${one && `hostctl sandbox show ${id}`}>
    ${sharing.access === "none" ? html`<${Private} of=${sharing} />` : html`<${Loaded} of=${shown}>${() => html`
      <${Tabs} tabs=${tabs} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
      ${tab === "run" && runs ? (refused ? html`<p class="muted">Commands: ${refused}.</p>` : html`<${Commands} id=${id} />`) : tab === "terminal" && runs ? (refused ? html`<p class="muted">Terminals: ${refused}.</p>` : html`<${Terminal} path=${`/containers/${one.id}/exec`} />`) : tab === "files" && runs ? html`<${Files} base=${`/sandboxes/${id}`} />` : html`<${Facts} rows=${[
        ["Id", html`<code>${one.id}</code>`], ["App", one.app], ["Owner", one.owner], ["Shared with", sharedWith(sharing)], ["Image", html`<a href=${`/images/${one.image_id}`}>${one.image_id.slice(0, 16)}</a>`], ["Isolation", one.isolation],
        ["Begun", html`<${Ago} at=${one.created_at_us} />`], ["Ended", one.ended_at_us && html`<${Ago} at=${one.ended_at_us} />`], ["Why", one.reason], ["Status", one.returncode],
        ...Object.entries(one.tags), ...one.tunnels.map((/** @type {any} */ each) => [`Port ${each.port}`, `${each.host}:${each.host_port}${each.hint ? ` (${each.hint})` : ""}`]),
      ]} />`}`}<//>`}
  <//>`;
}
