// The served models: their state and use, their address, keys, and a box to try one.
import { html } from "../../vendor/preact.js";
import { Action } from "../../lib/action.js";
import { count, digits, moment } from "../../lib/fmt.js";
import { useResource } from "../../lib/live.js";
import { Empty, Loaded, Page, reveal, State } from "../../lib/page.js";
import { OWNER, Table } from "../../lib/table.js";
import { TryModel } from "./try_model.js";

/** @param {api.ServedModelInfo} model */
const loadOf = (model) =>
  `${count(model.requests_running, "request")} running, ${model.requests_queued} waiting`;

/** @type {import("../../lib/table.js").Column<api.ServedModelInfo>[]} */
const MODELS = [
  {
    name: "Model",
    by: (model) => model.id,
    of: (model) => html`<a href=${`/apps/${model.app_id}`} title=${model.source}>${model.id}</a>`,
  },
  { name: "State", of: (model) => html`<${State} state=${model.state} />` },
  {
    name: "Load",
    grow: true,
    below: true,
    of: (model) => (model.state === "asleep" ? "The next request wakes it." : loadOf(model)),
  },
  { name: "Engine", wide: true, of: (model) => model.engine },
  { name: "Environment", wide: true, of: (model) => model.environment },
  OWNER,
];

/** @type {import("../../lib/table.js").Column<api.ModelUsageRow>[]} */
const USE = [
  { name: "Model", grow: true, below: true, by: (row) => row.model ?? "", of: (row) => row.model },
  { name: "User", by: (row) => row.user ?? "", of: (row) => row.user || "–" },
  { name: "Requests", right: true, by: (row) => row.requests, of: (row) => digits(row.requests) },
  { name: "Tokens in", right: true, of: (row) => digits(row.input_tokens) },
  { name: "Tokens out", right: true, of: (row) => digits(row.output_tokens) },
];

/** @param {{model: api.ServedModelInfo}} props The model stands for all of its environment. */
function Address({ model: { environment, url, hint } }) {
  /** @param {api.ProxyTokenInfo} key */
  const show = (key) => {
    const end = moment(key.expires_at_us).slice(0, 16);
    const note = `# This key ends on ${end}. For one that lasts longer, run: hostctl model key\n`;
    const secret = `export OPENAI_API_KEY=${key.id}.${key.secret}`;
    const lines = `${key.expires_at_us ? note : ""}export OPENAI_BASE_URL=${url}\n${secret}`;
    reveal("Copy the key now: it is not shown again", lines);
  };
  if (!url) {
    return html`<p class="banner warn">The models have no address: web.listen is empty.</p>`;
  }
  return html`<div class="panel entry">
    <div>
      <code>${url}</code>
      <p class="muted">OpenAI's clients reach the models of the environment ${environment} here.</p>
      ${hint && html`<p class="banner warn">For your machine: ${hint}</p>`}
    </div>
    <div class="actions">
      <a href="/endpoints?tab=tokens">Revoke keys</a>
      <${Action} text="New key" path="/proxy-tokens" after=${show}
        body=${() => ({ environments: [environment], name: "models" })} />
    </div>
  </div>`;
}

function Use() {
  // The request makes the leader record its counts, so the topic "state" would cause a loop.
  const usage = useResource("/model-usage?by=model,user&since=4w", "metrics");
  /** @param {api.ModelUsageReport} report */
  const draw = ({ items }) =>
    items.length
      ? html`<${Table} rows=${items} columns=${USE} name="use" />`
      : html`<p class="muted">Nobody has used a model in this time.</p>`;
  return html`<h2>Use in the last four weeks</h2><${Loaded} of=${usage}>${draw}<//>`;
}

/** @param {api.ServedModelInfo} model */
const keyOf = (model) => `${model.environment} ${model.id}`;

/** @param {api.Page<api.ServedModelInfo>} page */
function drawModels({ items }) {
  if (!items.length) {
    return html`<${Empty} title="No model is served" command="hostctl model serve Qwen/Qwen3-8B">
      A served model answers OpenAI's clients, and frees its GPU while nobody uses it.
    <//>`;
  }
  const environments = new Map(items.map((model) => [model.environment, model]));
  return html`
    <${Table} rows=${items} columns=${MODELS} name="models" id=${keyOf} />
    <h2>Address</h2>
    ${[...environments].map(([name, model]) => html`<${Address} key=${name} model=${model} />`)}
    <h2>Try a model</h2>
    <${TryModel} models=${items} />`;
}

export default function Models() {
  return html`<${Page} title="Models" command="hostctl model list">
    <${Loaded} of=${useResource("/models", "work", "metrics")}>${drawModels}<//>
    <${Use} />
  <//>`;
}
