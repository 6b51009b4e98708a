// Which contents two to six images share, exactly: by file, not by layer.
import { html } from "../vendor/preact.js";
import { bytes, digits } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { Empty, Loaded, Page } from "../lib/page.js";
import { Overlap as Drawing } from "../lib/overlap.js";
import { query, setQuery } from "../lib/router.js";
import { who } from "../lib/session.js";
import { Table } from "../lib/table.js";

const MOST = 6;

/** A colleague's image without a name is told from one's own by its owner. @param {any} image */
export const nameOf = (image) => image.names[0] ?? (image.title.slice(0, 60) || image.id.slice(0, 12)) + (image.owners?.length && !image.owners.includes(who.value?.name) ? ` (${image.owners[0]})` : "");

export default function Overlap() {
  const images = useResource("/images", "state");
  const chosen = query("images").split(",").filter(Boolean);
  const parts = useResource(chosen.length > 1 ? `/images/overlap?${chosen.map((id) => `image=${id}`).join("&")}` : null, "state");
  const turn = (/** @type {string} */ id) => setQuery({ images: (chosen.includes(id) ? chosen.filter((each) => each !== id) : [...chosen, id]).join(",") });
  return html`<${Page} title="What images share" crumbs=${[["Images", "/images"]]} command=${`hostctl image overlap ${chosen.join(" ") || "IMAGE IMAGE"}`}>
    <${Loaded} of=${images}>${(/** @type {any} */ data) => html`<div class="beside">
      <fieldset class="panel choices"><legend>Choose two to six</legend>
        ${data.items.map((/** @type {any} */ image) => html`<label class="check" title=${nameOf(image)}><input type="checkbox" checked=${chosen.includes(image.id)} disabled=${!chosen.includes(image.id) && chosen.length >= MOST} onChange=${() => turn(image.id)} />${nameOf(image)}</label>`)}
      </fieldset>
      ${chosen.length < 2 ? html`<${Empty} title="Two images or more">Then you see how much of them is the same, and is stored and sent once.<//>`
        : html`<${Loaded} of=${parts}>${(/** @type {any} */ found) => html`<${Shared} parts=${found.parts} names=${found.images.map((/** @type {string} */ id) => nameOf(data.items.find((/** @type {any} */ each) => each.id === id) ?? { id, names: [], title: "" }))} />`}<//>`}
    </div>`}<//>
  <//>`;
}

/** @param {{parts: import("../lib/overlap.js").Part[], names: string[]}} props */
function Shared({ parts, names }) {
  const total = parts.reduce((sum, part) => sum + part.size_bytes, 0) || 1;
  const apart = parts.reduce((sum, part) => sum + part.size_bytes * part.images.length, 0);
  const columns = [
    { name: "What is in", grow: true, of: (/** @type {any} */ part) => (part.images.length === names.length ? "all of them" : `${part.images.length > 1 ? "" : "only "}${part.images.map((/** @type {number} */ at) => names[at]).join(" and ")}`) },
    { name: "Files", right: true, of: (/** @type {any} */ part) => digits(part.files) },
    { name: "Size", right: true, of: (/** @type {any} */ part) => bytes(part.size_bytes) },
    { name: "Share", right: true, of: (/** @type {any} */ part) => `${((part.size_bytes / total) * 100).toFixed(1)} %` },
  ];
  return html`<div><p>Together they are ${bytes(total)}; apart they would be ${bytes(apart)}.</p>
    <div class="panel"><${Drawing} names=${names} parts=${parts} /></div><br />
    <${Table} rows=${parts} columns=${columns} name="parts" id=${(/** @type {any} */ part) => part.images.join()} /></div>`;
}
