// Secrets: their names and variables, and the forms that make and replace them.
import { html } from "../vendor/preact.js";
import { lacks } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { Field, NAME, parsed } from "../lib/form.js";
import { useResource } from "../lib/live.js";
import { fullName, typedName, whose } from "../lib/owners.js";
import { Ago, Empty, Page } from "../lib/page.js";
import { SHARING, Sharing } from "../lib/sharing.js";
import { List, OWNER } from "../lib/table.js";

/** @typedef {import("../lib/form.js").Form} Form */

const CONSEQUENCE =
  "Its variables become environment variables of containers." +
  " Nobody can read the values back, and it is private until you share it.";

const variables = () => html`<${Field} name="text" api="env" required rows="5" class="mono"
  label="Variables, as in a .env file" placeholder="API_KEY=…" autocomplete="off" />`;

/** @param {Form} form */
const envOf = async (form) => (await parsed("variables", form, "text")).env;

function Create() {
  /** @param {Form} form */
  const body = async (form) => ({ name: form.values.name, env: await envOf(form), mode: "new" });
  /** @param {Form} form */
  const command = ({ values }) => `hostctl secret create ${values.name || "NAME"} KEY=VALUE`;
  return html`<${Action} text="New secret" what="New secret" method="PUT" path="/secrets"
    body=${body} command=${command} consequence=${CONSEQUENCE} done="The secret is saved">
    <${Field} name="name" label="Name" required ...${NAME} />
    ${variables()}
  <//>`;
}

/** @param {api.SecretInfo} secret */
function actionsOf(secret) {
  const { id, name, environment, keys } = secret;
  const thing = whose(secret.owner, `secret ${name}`);
  const target = { name: fullName(secret), environment, mode: "replace" };
  /** @param {Form} form */
  const body = async (form) => ({ ...target, env: await envOf(form) });
  return html`<${Sharing} kind="secret" of=${secret} />
    <${Action} text="Replace" what=${`Replace ${thing}?`} disabled=${lacks(secret, "change")}
      method="PUT" path="/secrets" body=${body} seen=${secret.changed_at_us}
      command=${`hostctl secret create --force ${typedName(secret)} KEY=VALUE`}
      consequence=${`All that it holds (${keys.join(", ")}) is lost for good.`}
      done=${`${name} is replaced`}>${variables()}<//>
    <${Action} text="Delete" danger what=${`Delete ${thing}?`} disabled=${lacks(secret, "own")}
      method="DELETE" path=${`/objects/${id}?if_unused=1`} seen=${secret.changed_at_us}
      typed=${name} done=${`${name} is deleted`}
      consequence="Functions that need it cannot start any more."
      command=${`hostctl secret delete ${typedName(secret)}`} />`;
}

/** @type {import("../lib/table.js").Column<api.SecretInfo>[]} */
const COLUMNS = [
  { name: "Secret", by: (each) => each.name, of: (each) => each.name },
  {
    name: "Variables",
    grow: true,
    below: true,
    by: (each) => each.keys.join(" "),
    of: (each) => html`<code>${each.keys.join(", ")}</code>`,
  },
  { ...OWNER, wide: false },
  SHARING,
  { name: "Environment", wide: true, by: (each) => each.environment, of: (e) => e.environment },
  {
    name: "Changed",
    right: true,
    wide: true,
    by: (each) => each.changed_at_us,
    of: (each) => html`<${Ago} at=${each.changed_at_us} />`,
  },
  { name: "Actions", silent: true, right: true, of: actionsOf },
];

export default function Secrets() {
  const secrets = useResource("/secrets", "state");
  const empty = html`<${Empty} title="No secrets yet"
    command="hostctl secret create openai API_KEY=…">
    Keys and passwords that functions get as environment variables.<//>`;
  return html`<${Page} title="Secrets" command="hostctl secret list" actions=${html`<${Create} />`}>
    <${List} resource=${secrets} columns=${COLUMNS} name="secrets" empty=${empty} />
  <//>`;
}
