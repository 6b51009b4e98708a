// Dicts, queues and volumes: what users' programs keep on the hosts.
import { html } from "../vendor/preact.js";
import { lacks } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { useResource } from "../lib/live.js";
import { typedName, whose } from "../lib/owners.js";
import { Ago, Empty, Page, Tabs } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
import { SHARING, Sharing } from "../lib/sharing.js";
import { List, OWNER } from "../lib/table.js";

const KINDS = [["dict", "Dicts"], ["queue", "Queues"]];

export default function Objects() {
  const kind = query("kind", "dict");
  const objects = useResource(`/objects?kind=${kind}`, "state");
  const columns = [
    { name: "Name", grow: true, by: (/** @type {any} */ each) => `${each.name} ${each.id}`, of: (/** @type {any} */ each) => html`<span class=${each.name ? null : "mono"} title=${each.id}>${each.name || each.id}</span>` },
    OWNER,
    { ...SHARING, wide: true },
    { name: "Environment", wide: true, by: (/** @type {any} */ each) => each.environment, of: (/** @type {any} */ each) => each.environment },
    { name: "Holds", right: true, of: (/** @type {any} */ each) => html`<${Count} kind=${kind} id=${each.id} />` },
    { name: "Made", wide: true, right: true, by: (/** @type {any} */ each) => each.created_at_us, of: (/** @type {any} */ each) => html`<${Ago} at=${each.created_at_us} />` },
    { name: "Actions", silent: true, right: true, of: (/** @type {any} */ each) => html`<${Sharing} kind=${kind} of=${each} /><${Action} text="Delete" danger disabled=${lacks(each, "own")} method="DELETE" path=${`/objects/${each.id}`} what=${`Delete ${whose(each.owner, `${kind} ${each.name || each.id}`)}?`} typed=${each.name} done="It is deleted"
      consequence="All it holds is lost." command=${`hostctl ${kind} delete ${typedName(each)}`} />` },
  ];
  const empty = html`<${Empty} title=${`No ${kind}s yet`} command=${`hostctl ${kind} create NAME`}>${kind === "dict" ? "Dictionaries that containers share." : "Lines of items between containers."}<//>`;
  return html`<${Page} title="Dicts and queues" command=${`hostctl ${kind} list`}>
    <${Tabs} tabs=${KINDS} chosen=${kind} choose=${(/** @type {string} */ to) => setQuery({ kind: to })} />
    <${List} resource=${objects} columns=${columns} name="objects" empty=${empty} />
  <//>`;
}

/** @param {{kind: string, id: string}} props */
function Count({ kind, id }) {
  const shown = useResource(`/${kind}s/${id}/count`, "state").data;
  return shown ? shown.count : "–";
}
