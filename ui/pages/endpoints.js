import { html } from "../vendor/preact.js";
import { Action } from "../lib/action.js";
import { commandLine } from "../lib/fmt.js";
import { Field } from "../lib/form.js";
import { useResource } from "../lib/live.js";
import { whose } from "../lib/owners.js";
import { Ago, Empty, Page, reveal, State, Tabs } from "../lib/page.js";
import { query, setQuery } from "../lib/router.js";
import { List } from "../lib/table.js";

const COLUMNS = [
  { name: "Endpoint", by: (/** @type {any} */ each) => each.id, of: (/** @type {any} */ each) => (each.url ? html`<a href=${each.requires_proxy_auth ? `/endpoints/${each.id}/open` : each.url} target="_blank" rel="noopener noreferrer">${each.id}</a>` : each.id) },
  { name: "State", by: (/** @type {any} */ each) => each.containers, of: (/** @type {any} */ each) => html`<${State} state=${each.containers ? "live" : "cold"} />` },
  { name: "Address", wide: true, grow: true, by: (/** @type {any} */ each) => each.url, of: (/** @type {any} */ each) => html`<code>${[...each.custom_urls, each.url].join(" ") || "web.listen is not set on this host"}</code>` },
  { name: "Function", wide: true, by: (/** @type {any} */ each) => `${each.app}.${each.function}`, of: (/** @type {any} */ each) => html`<a href=${`/apps/${each.app_id}`}>${each.app}.${each.function}</a>` },
  { name: "Open to", wide: true, by: (/** @type {any} */ each) => (each.requires_proxy_auth ? "private" : "everybody"), of: (/** @type {any} */ each) => (each.requires_proxy_auth ? "those who may read its app" : "everybody") },
  { name: "Running", right: true, by: (/** @type {any} */ each) => each.requests_running, of: (/** @type {any} */ each) => each.requests_running },
  { name: "Waiting", right: true, by: (/** @type {any} */ each) => each.requests_queued, of: (/** @type {any} */ each) => each.requests_queued },
];

const EXAMPLE = `@app.function()
@hostd.fastapi_endpoint()
def hello(name: str = "you"):
    return {"hello": name}

# hostctl deploy hello.py`;

function Addresses() {
  const endpoints = useResource("/endpoints", "work", "state");
  const empty = html`<${Empty} title="No web endpoints yet" command=${EXAMPLE}>Functions can answer web requests; their containers start when a request comes.<//>`;
  const hint = endpoints.data?.items[0]?.hint;
  return html`${hint ? html`<p class="banner warn">For your machine: ${hint}</p>` : null}<${List} resource=${endpoints} columns=${COLUMNS} name="endpoints" empty=${empty} />`;
}

/** @param {any} token */
const revoke = (token) => html`<${Action} text="Revoke" danger method="DELETE" path=${`/proxy-tokens/${token.id}`} what=${`Revoke ${whose(token.user, `proxy token ${token.name || token.id}`)}?`}
  consequence="Requests that bring it are refused." done="The token is revoked" command=${`hostctl endpoint token revoke ${token.id}`} />`;

const TOKENS = [
  { name: "Token", by: (/** @type {any} */ each) => each.name, of: (/** @type {any} */ each) => each.name || "–" },
  { name: "Owner", by: (/** @type {api.ProxyTokenInfo} */ each) => each.user, of: (/** @type {api.ProxyTokenInfo} */ each) => each.user || "an admin" },
  { name: "Key", wide: true, of: (/** @type {any} */ each) => html`<code>${each.id}</code>` },
  { name: "Environments", grow: true, of: (/** @type {any} */ each) => each.environments.join(", ") },
  { name: "Made", wide: true, right: true, by: (/** @type {any} */ each) => each.created_at_us, of: (/** @type {any} */ each) => html`<${Ago} at=${each.created_at_us} />` },
  { name: "Actions", silent: true, right: true, of: revoke },
];

function Tokens() {
  const empty = html`<${Empty} title="No proxy tokens yet" command="hostctl endpoint token create">They open the private endpoints that their maker may open, and nothing else.<//>`;
  return html`<${List} resource=${useResource("/proxy-tokens", "state")} columns=${TOKENS} name="tokens" empty=${empty} />`;
}

function AddToken() {
  /** @param {import("../lib/form.js").Form} form */
  const body = ({ values }) => ({ name: values.name, environments: [values.environment] });
  /** @param {import("../lib/form.js").Form} form */
  const command = ({ values }) => `hostctl endpoint token create ${commandLine(["-e", values.environment, "--for", values.name])}`;
  /** @param {api.ProxyTokenInfo} token */
  const show = (token) => reveal("Copy these headers now: they are not shown again", `Modal-Key: ${token.id}\nModal-Secret: ${token.secret}`);
  return html`<${Action} text="New token" what="New proxy token" path="/proxy-tokens" fields=${{ name: "", environment: "main" }} body=${body} after=${show}
    command=${command} consequence="It opens the private endpoints of one environment that you may open.">
    <${Field} name="name" label="What it is for" /><${Field} name="environment" label="Environment" api="environments" required />
  <//>`;
}

export default function Endpoints() {
  const tab = query("tab", "addresses");
  const ofTokens = tab === "tokens";
  return html`<${Page} title="Endpoints" command=${ofTokens ? "hostctl endpoint token list" : "hostctl endpoint list"} actions=${ofTokens ? html`<${AddToken} />` : null}>
    <${Tabs} tabs=${[["addresses", "Addresses"], ["tokens", "Proxy tokens"]]} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
    <${ofTokens ? Tokens : Addresses} />
  <//>`;
}
