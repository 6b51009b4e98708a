import { html } from "../vendor/preact.js";
import { PRIVATE } from "../lib/access.js";
import { duration, stepText } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { Ago, Empty, Page, State } from "../lib/page.js";
import { List, OWNER } from "../lib/table.js";

/** @param {api.BuildInfo} build */
const last = (build) => (build.is_withheld ? PRIVATE : (build.steps.at(-1)?.text ?? build.error));

/** @type {import("../lib/table.js").Column<api.BuildInfo>[]} */
const COLUMNS = [
  {
    name: "Build",
    by: (each) => each.id,
    of: (each) => html`<a class="mono" href=${`/builds/${each.id}`}>${each.id}</a>`,
  },
  OWNER,
  { name: "State", by: (each) => each.state, of: (each) => html`<${State} state=${each.state} />` },
  {
    name: "Last step",
    wide: true,
    grow: true,
    by: last,
    of: (each) => html`<code title=${last(each)}>${stepText(last(each))}</code>`,
  },
  {
    name: "Took",
    wide: true,
    right: true,
    of: (each) => duration(each.finished_at_us && each.finished_at_us - each.created_at_us),
  },
  {
    name: "Begun",
    right: true,
    by: (each) => each.created_at_us,
    of: (each) => html`<${Ago} at=${each.created_at_us} />`,
  },
];

export default function Builds() {
  const builds = useResource("/builds?limit=200", "metrics");
  const empty = html`<${Empty} title="No builds yet" command="hostctl build .">Builds that run a step or fail are listed here.<//>`;
  return html`<${Page} title="Builds" crumbs=${[["Images", "/images"]]} command="hostctl image builds"><${List} resource=${builds} columns=${COLUMNS} name="builds" empty=${empty} /><//>`;
}
