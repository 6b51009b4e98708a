import { html, useState } from "../vendor/preact.js";
import { lacks } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { useResource } from "../lib/live.js";
import { fullName, typedName, whose } from "../lib/owners.js";
import { Ago, Empty, Page } from "../lib/page.js";
import { SHARING, Sharing } from "../lib/sharing.js";
import { List, OWNER } from "../lib/table.js";

/** @param {any} secret */
const remove = (secret) => html`<${Action} text="Delete" danger method="DELETE" path=${`/objects/${secret.id}?if_unused=1`} what=${`Delete ${whose(secret.owner, `secret ${secret.name}`)}?`} disabled=${lacks(secret, "own")} typed=${secret.name} done=${`${secret.name} is deleted`}
  consequence="Functions that need it cannot start any more." command=${`hostctl secret delete ${typedName(secret)}`} />`;

const COLUMNS = [
  { name: "Secret", by: (/** @type {any} */ each) => each.name, of: (/** @type {any} */ each) => each.name },
  { name: "Variables", grow: true, by: (/** @type {any} */ each) => each.keys.join(" "), of: (/** @type {any} */ each) => html`<code>${each.keys.join(", ")}</code>` },
  OWNER,
  SHARING,
  { name: "Environment", wide: true, by: (/** @type {any} */ each) => each.environment, of: (/** @type {any} */ each) => each.environment },
  { name: "Changed", right: true, by: (/** @type {any} */ each) => each.changed_at_us, of: (/** @type {any} */ each) => html`<${Ago} at=${each.changed_at_us} />` },
  { name: "Actions", silent: true, right: true, of: (/** @type {any} */ each) => html`<${Sharing} kind="secret" of=${each} /><${Replace} secret=${each} />${remove(each)}` },
];

/** NAME=VALUE by line; "#" begins a comment. @param {string} text */
export function variables(text) {
  const lines = text.split("\n").map((line) => line.trim()).filter((line) => line && !line.startsWith("#"));
  return Object.fromEntries(lines.map((line) => {
    const at = line.indexOf("=");
    const value = line.slice(at + 1).trim();
    return [line.slice(0, at).replace(/^export\s+/, "").trim(), value.replace(/^(["'])(.*)\1$/, "$2")];
  }));
}

function Create() {
  const [name, setName] = useState("");
  const [text, setText] = useState("");
  const body = () => ({ name, env: variables(text), mode: "new" });
  return html`<${Action} text="New secret" what="New secret" method="PUT" path="/secrets" body=${body} done=${`${name} is saved`} command=${`hostctl secret create ${name || "NAME"} KEY=VALUE`} after=${() => setText("")}
    consequence="Its variables become environment variables of containers. Nobody can read the values back, and it is private until you share it.">
    <label>Name <input required pattern="[A-Za-z0-9_][A-Za-z0-9_.\\-]*" value=${name} onInput=${(/** @type {any} */ e) => setName(e.target.value)} /></label>
    <${Variables} text=${text} setText=${setText} />
  <//>`;
}

/** @param {{secret: any}} props */
function Replace({ secret }) {
  const [text, setText] = useState("");
  const body = () => ({ name: fullName(secret), environment: secret.environment, env: variables(text), mode: "replace" });
  return html`<${Action} text="Replace" what=${`Replace ${whose(secret.owner, `secret ${secret.name}`)}?`} disabled=${lacks(secret, "change")} method="PUT" path="/secrets" body=${body} done=${`${secret.name} is replaced`} command=${`hostctl secret create --force ${typedName(secret)} KEY=VALUE`} after=${() => setText("")}
    consequence=${`All that it holds (${secret.keys.join(", ")}) is lost for good.`}><${Variables} text=${text} setText=${setText} /><//>`;
}

/** @param {{text: string, setText: (text: string) => void}} props */
const Variables = ({ text, setText }) => html`<label>Variables, one on each line <textarea required rows="5" class="mono" placeholder="API_KEY=…" spellcheck=${false} value=${text} onInput=${(/** @type {any} */ e) => setText(e.target.value)}></textarea></label>`;

export default function Secrets() {
  const secrets = useResource("/secrets", "state");
  const empty = html`<${Empty} title="No secrets yet" command="hostctl secret create openai API_KEY=…">Keys and passwords that functions get as environment variables.<//>`;
  return html`<${Page} title="Secrets" command="hostctl secret list" actions=${html`<${Create} />`}><${List} resource=${secrets} columns=${COLUMNS} name="secrets" empty=${empty} /><//>`;
}
