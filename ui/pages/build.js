import { html } from "../vendor/preact.js";
import { Private } from "../lib/access.js";
import { duration, stepText } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { Ago, Facts, Loaded, Page, State } from "../lib/page.js";
import { Table } from "../lib/table.js";

/** @type {import("../lib/table.js").Column<api.BuildInfo["steps"][number]>[]} */
const STEPS = [
  {
    name: "Step",
    grow: true,
    of: (each) => html`<code title=${each.text}>${stepText(each.text)}</code>`,
  },
  { name: "State", of: (each) => html`<${State} state=${each.state} />` },
  { name: "Took", right: true, of: (each) => duration(each.duration_us || null) },
];

/** @param {{id: string}} props */
export default function Build({ id }) {
  const shown = useResource(`/builds/${id}`, "metrics");
  const build = shown.data;
  return html`<${Page} title=${id} badge=${build && html`<${State} state=${build.state} />`} crumbs=${[
    ["Images", "/images"],
    ["Builds", "/builds"],
  ]} command=${`hostctl explain ${id}`}>
    <${Loaded} of=${shown}>${() => html`
      ${build.is_withheld && html`<${Private} of=${{ kind: "image", id: build.image_id, owner: build.owner }} what="build" />`}
      ${build.error ? html`<div class=${`explain ${build.state}`}><strong>${build.error}</strong>${build.hint ? html`<p>${build.hint}</p>` : null}</div>` : null}
      <${Facts} rows=${[
        ["Owner", build.owner],
        ["Begun", html`<${Ago} at=${build.created_at_us} />`],
        [
          "Took",
          build.finished_at_us
            ? duration(build.finished_at_us - build.created_at_us)
            : "not finished",
        ],
        [
          "Image",
          build.image_id && html`<a href=${`/images/${build.image_id}`}>${build.image_id}</a>`,
        ],
      ]} />
      ${build.steps.length ? html`<h2>Steps</h2><${Table} rows=${build.steps} columns=${STEPS} name="steps" id=${(/** @type {api.BuildInfo["steps"][number]} */ each) => `${each.started_at_us} ${each.text}`} />` : null}
      ${build.output.length ? html`<h2>Last output</h2><pre class="text" tabindex="0">${build.output.join("\n")}</pre>` : null}`}<//>
  <//>`;
}
