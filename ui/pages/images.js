import { html } from "../vendor/preact.js";
import { bytes, digits, stepText } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { Ago, Empty, Page } from "../lib/page.js";
import { SHARING } from "../lib/sharing.js";
import { List } from "../lib/table.js";

/** The whole lab uses a base image, so a long list is cut. @param {string[]} names */
const users = (names) => html`<span title=${names.join(", ")}>${names.length > 2 ? `${names[0]} +${names.length - 1}` : names.join(", ") || "–"}</span>`;

const COLUMNS = [
  { name: "Image", by: (/** @type {any} */ image) => image.names.join(" ") || image.title, of: (/** @type {any} */ image) => html`<a href=${`/images/${image.id}`}>${image.names.join(", ") || image.title || image.id}</a>` },
  { name: "Id", wide: true, of: (/** @type {any} */ image) => html`<code title=${image.id}>${image.id.slice(0, 12)}</code>` },
  { name: "Owner", wide: true, by: (/** @type {any} */ image) => image.owners?.join(", ") ?? "", of: (/** @type {any} */ image) => image.owners?.join(", ") || "everybody" },
  { ...SHARING, wide: true },
  { name: "Used by", wide: true, by: (/** @type {any} */ image) => image.used_by?.join(", ") ?? "", of: (/** @type {any} */ image) => users(image.used_by ?? []) },
  { name: "Last step", wide: true, grow: true, by: (/** @type {any} */ image) => image.history.at(-1) ?? "", of: (/** @type {any} */ image) => html`<code title=${image.history.at(-1)}>${stepText(image.history.at(-1) ?? "–")}</code>` },
  { name: "Files", wide: true, right: true, by: (/** @type {any} */ image) => image.entries, of: (/** @type {any} */ image) => digits(image.entries) },
  { name: "Size", right: true, by: (/** @type {any} */ image) => image.size_bytes, of: (/** @type {any} */ image) => bytes(image.size_bytes) },
  { name: "Made", wide: true, right: true, by: (/** @type {any} */ image) => image.created_at_us, of: (/** @type {any} */ image) => html`<${Ago} at=${image.created_at_us} />` },
];

export default function Images() {
  const images = useResource("/images", "state");
  const empty = html`<${Empty} title="No images yet" command="hostctl build .">Images are built when a script needs them, or from a Dockerfile.<//>`;
  return html`<${Page} title="Images" command="hostctl image list" actions=${html`<a class="button" href="/builds">Builds</a><a class="button" href="/images/overlap">Compare images</a>`}><${List} resource=${images} columns=${COLUMNS} name="images" empty=${empty} /><//>`;
}
