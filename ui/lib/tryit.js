// The signature of a deployed function, and a form that calls it. The host checks the arguments.
import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { asAPIError, change, isOutcomeUnknown, newKey, parseExactly, request } from "./api.js";
import { lost, useResource } from "./live.js";
import { Failure, Loaded, State } from "./page.js";
import { refusal } from "./session.js";

/** @param {{app: any, of: any}} props of: FunctionDetails with at least one signature */
export function TryIt({ app, of }) {
  const methods = Object.keys(of.signatures);
  const [chosen, choose] = useState("");
  const method = methods.includes(chosen) ? chosen : methods[0];
  const name = method ? `${of.name}.${method}` : of.name;
  const signature = of.signatures[method];
  return html`<div class="panel try">
    ${methods.length > 1 ? html`<label>Method <select value=${method} onChange=${(/** @type {any} */ e) => choose(e.target.value)}>${methods.map((each) => html`<option>${each}</option>`)}</select></label>` : null}
    <code><strong>${name}</strong>${signature.text}</code>
    ${signature.doc ? html`<p class="muted doc">${signature.doc}</p>` : null}
    <${Form} key=${name} path=${`/call/${app.environment}/${encodeURIComponent(app.owner ? `${app.owner}/${app.name}` : app.name)}/${name}`} parameters=${method ? [...signature.parameters, OF_CLASS] : signature.parameters} />
  </div>`;
}

const OF_CLASS = { name: "parameters of the class", kind: "class", hint: "a JSON object", default: "{}", schema: {} };
const STARS = /** @type {Record<string, string>} */ ({ var_positional: "*", var_keyword: "**" });

/** @param {{path: string, parameters: any[]}} props */
function Form({ path, parameters }) {
  const [last, setLast] = useState(/** @type {{id?: string, error?: unknown, busy?: boolean}} */ ({}));
  const key = useRef("");
  const reason = refusal("user") || lost.value;
  const submit = async (/** @type {any} */ event) => {
    event.preventDefault();
    setLast({ busy: true });
    key.current ||= newKey();
    try {
      setLast({ id: (await change("POST", path, bodyOf(parameters, new FormData(event.target)), key.current)).id });
      key.current = "";
    } catch (error) {
      if (!isOutcomeUnknown(asAPIError(error))) key.current = "";
      setLast({ error });
    }
  };
  return html`<form onSubmit=${submit}>
      ${parameters.map((each) => html`<${Field} of=${each} />`)}
      <button class="primary" disabled=${!!reason || last.busy} title=${reason}>Call</button>
      ${parameters.length ? html` <span class="muted">Strings as they are, everything else as JSON.</span>` : null}
    </form>
    <div aria-live="polite">${last.error ? html`<${Failure} error=${last.error} />` : last.id && html`<${Result} key=${last.id} id=${last.id} />`}</div>`;
}

/** Names of fields have a prefix: they become properties of their form. @param {{of: any}} props a Parameter */
function Field({ of }) {
  const stars = STARS[of.kind];
  const choices = !stars && (of.schema.enum ?? (of.schema.type === "boolean" && [true, false]));
  const common = { name: `of ${of.name}`, required: of.default === null && !stars && !isText(of.schema) };
  return html`<label>${stars}${of.name} <code class="muted">${of.hint}</code>
    ${choices ? html`<select ...${common}><option value="">${of.default && `default: ${of.default}`}</option>${choices.map((/** @type {unknown} */ each) => html`<option value=${JSON.stringify(each)}>${String(each)}</option>`)}</select>`
      : html`<input ...${common} class="mono" autocomplete="off" spellcheck=${false} placeholder=${stars ? (stars === "*" ? "[]" : "{}") : of.default ?? ""} />`}
  </label>`;
}

/** @param {any} schema @returns {boolean} */
const isText = (schema) => schema.type === "string" || !!schema.anyOf?.every((/** @type {any} */ each) => each.type === "null" || isText(each));

/** What is not JSON is sent as a string: the host says what it expected. @param {any} parameter @param {string} text */
function valueOf(parameter, text) {
  try {
    return isText(parameter.schema) && !STARS[parameter.kind] ? text : parseExactly(text);
  } catch {
    return text;
  }
}

/** Arguments go by position until one is left out. @param {any[]} parameters @param {FormData} form */
function bodyOf(parameters, form) {
  const body = { args: /** @type {unknown[]} */ ([]), kwargs: /** @type {Record<string, unknown>} */ ({}), parameters: {}, wait_s: 0 };
  let skipped = "";
  for (const each of parameters) {
    const text = String(form.get(`of ${each.name}`));
    const value = valueOf(each, text);
    if (!text && (each.default !== null || STARS[each.kind])) skipped ||= each.name;
    else if (each.kind === "class") body.parameters = value;
    else if (each.kind === "var_keyword") Object.assign(body.kwargs, value);
    else if (each.kind === "keyword_only" || (skipped && each.kind === "positional_or_keyword")) body.kwargs[each.name] = value;
    else if (skipped) throw new Error(`${each.name} is positional: ${skipped} needs a value, too`);
    else body.args = body.args.concat(each.kind === "var_positional" ? value : [value]);
  }
  return body;
}

/** @param {{id: string}} props */
function Result({ id }) {
  const shown = useResource(`/calls/${id}/result`, "work", "state");
  const [exact, setExact] = useState("");
  const hasResult = shown.data && shown.data.state !== "open" && !shown.data.error;
  useEffect(() => {
    if (!hasResult) return;
    request("GET", `/calls/${id}/result`, undefined, { keepsNumbers: true }).then((call) => setExact(JSON.stringify(call.result, null, 2)), (error) => setExact(`The result cannot be read: ${error.message}`));
  }, [hasResult]);
  return html`<${Loaded} of=${shown}>${(/** @type {any} */ call) => html`
    <p><${State} state=${call.state} /> <a class="mono" href=${`/calls/${id}`}>${id}</a></p>
    ${call.state === "open" ? null : html`<pre class="text">${call.error ? call.error.traceback ?? call.error.detail : exact}</pre>`}
    ${call.mismatch ? html`<p class="muted">Against its type hint, ${call.mismatch}.</p>` : null}`}<//>`;
}
