import { html, useState } from "../vendor/preact.js";
import { Action } from "../lib/action.js";
import { useResource } from "../lib/live.js";
import { whose } from "../lib/owners.js";
import { Ago, Empty, Page, Secret, State, Tabs } from "../lib/page.js";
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
const revoke = (token) => html`<${Action} text="Revoke" danger method="DELETE" path=${`/proxy-tokens/${token.id}`} what=${`Revoke ${whose("", `proxy token ${token.name || token.id}`)}?`}
  consequence="Requests that bring it are refused." done="The token is revoked" command=${`hostctl endpoint token revoke ${token.id}`} />`;

const TOKENS = [
  { name: "Token", by: (/** @type {any} */ each) => each.name, of: (/** @type {any} */ each) => each.name || "–" },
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
  const [name, setName] = useState("");
  const [environment, setEnvironment] = useState("main");
  const [made, setMade] = useState("");
  return html`<${Action} text="New token" what="New proxy token" path="/proxy-tokens" body=${() => ({ name, environments: [environment] })}
      after=${(/** @type {any} */ token) => setMade(`Modal-Key: ${token.id}\nModal-Secret: ${token.secret}`)}
      command=${`hostctl endpoint token create -e ${environment} --for "${name}"`} consequence="It opens the private endpoints of one environment that you may open.">
      <label>What it is for <input value=${name} onInput=${(/** @type {any} */ e) => setName(e.target.value)} /></label>
      <label>Environment <input required value=${environment} onInput=${(/** @type {any} */ e) => setEnvironment(e.target.value)} /></label>
    <//>
    <${Secret} title="Copy these headers now: they are not shown again" text=${made} done=${() => setMade("")} />`;
}

export default function Endpoints() {
  const tab = query("tab", "addresses");
  const ofTokens = tab === "tokens";
  return html`<${Page} title="Endpoints" command=${ofTokens ? "hostctl endpoint token list" : "hostctl endpoint list"} actions=${ofTokens ? html`<${AddToken} />` : null}>
    <${Tabs} tabs=${[["addresses", "Addresses"], ["tokens", "Proxy tokens"]]} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
    <${ofTokens ? Tokens : Addresses} />
  <//>`;
}
