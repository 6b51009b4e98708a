// A function: what it needs, how it does, and what went wrong lately.
import { html } from "../vendor/preact.js";
import { allows, lacks, Private } from "../lib/access.js";
import { Action } from "../lib/action.js";
import { duration } from "../lib/fmt.js";
import { Field } from "../lib/form.js";
import { useResource } from "../lib/live.js";
import { fullName, whose } from "../lib/owners.js";
import { Ago, Empty, Facts, Loaded, Page, State, Tabs } from "../lib/page.js";
import { Problems } from "../lib/problems.js";
import { query, setQuery } from "../lib/router.js";
import { Strip } from "../lib/strip.js";
import { Table } from "../lib/table.js";
import { TryIt } from "../lib/tryit.js";
import { useAppAccess } from "./app.js";
import { whyOf } from "./calls.js";

/** @param {{id: string, name: string}} props id: of the app */
export default function Function({ id, name }) {
  const app = useResource(`/apps/${id}`, "work", "state").data;
  const known = app?.functions.find((/** @type {any} */ each) => each.name === name);
  const sharing = useAppAccess(app);
  const shown = useResource(known && allows(sharing, "see") && app.state === "running" ? `/functions/${known.id}` : null, "work");
  const calls = useResource(`/calls?limit=200&app=${app?.id ?? id}&function=${encodeURIComponent(name)}`, "work");
  const tab = query("tab", "calls");
  const ref = `${app?.name ?? id}.${name}`;
  // A colleague may have an app of the same name, and so may another environment.
  const exact = known && (fullName(app) !== app.name || app.environment !== "main") ? known.id : ref;
  const signatures = (app?.kind === "deployed" && shown.data?.signatures) || {};
  const canTry = Object.keys(signatures).length > 0;
  const isIts = (/** @type {any} */ call) => call.function.split(".")[0] === name;
  return html`<${Page} title=${ref} crumbs=${[["Apps", "/apps"], [app?.name ?? id, `/apps/${id}`]]} command=${tab === "try" && canTry ? `hostctl call ${fullName(app)}.${name}${signatures[""] ? "" : ".METHOD"} JSON -e ${app.environment}` : sharing.access === "none" ? `hostctl app show ${id}` : `hostctl function show ${exact}`} actions=${shown.data && html`<${Scale} of=${shown.data} name=${ref} exact=${exact} sharing=${sharing} />`}>
    <${Problems} app=${app?.id} name=${ref} />
    ${sharing.access === "none" ? html`<${Private} of=${sharing} what="function" />` : app && (app.state !== "running" || !known) ? html`<p class="muted">${known ? "Its app has stopped." : `The app ${app.name} has no function ${name}.`}</p>` : html`<${Loaded} of=${shown}>${(/** @type {any} */ now) => html`<${About} of=${now} />`}<//>`}
    <${Strip} calls=${(calls.data?.items ?? []).filter(isIts)} />
    <${Tabs} tabs=${[["calls", "Latest calls"], ["errors", "Errors"], ...(canTry ? [["try", "Try it"]] : [])]} chosen=${tab} choose=${(/** @type {string} */ to) => setQuery({ tab: to })} />
    ${tab === "try" && canTry ? html`<${TryIt} app=${app} of=${shown.data} />` : html`<${Loaded} of=${calls}>${(/** @type {any} */ data) => {
      const its = data.items.filter(isIts);
      return tab === "errors" ? html`<${Errors} calls=${its} />` : its.length ? html`<${Table} rows=${its} columns=${CALLS} name="calls" id=${(/** @type {any} */ each) => each.id} />` : html`<${Empty} title="Nobody has called it lately" />`;
    }}<//>`}
  <//>`;
}

/** @param {{of: any}} props */
const About = ({ of }) => html`<${Facts} rows=${[
  ["Containers", `${of.containers}, ${of.min_containers} to ${of.max_containers ?? "any number"}`], ["Running inputs", String(of.inputs_running)], ["Waiting inputs", String(of.inputs_queued)],
  ["Needs", [of.cpu && `${of.cpu} CPUs`, of.memory_mib && `${of.memory_mib} MiB`, ...of.gpu].filter(Boolean).join(", ") || "what is free"],
  ["Timeout", duration(of.timeout_s * 1e6)], ["Retries", String(of.max_retries)], ["Idle containers end after", duration(of.scaledown_window_s * 1e6)], ["Image", html`<a href=${`/images/${of.image_id}`}>${of.image_id.slice(0, 16)}</a>`],
]} />`;

/** @param {{of: api.FunctionDetails, name: string, exact: string, sharing: Partial<api.SharingInfo>}} props */
function Scale({ of, name, exact, sharing }) {
  /** @param {import("../lib/form.js").Form} form */
  const body = ({ values: { least, most }, changed }) => ({
    ...(changed.includes("least") && { min_containers: Number(least) }),
    ...(changed.includes("most") && (most ? { max_containers: Number(most) } : { lifts_maximum: true })),
  });
  /** No command lifts a maximum. @param {import("../lib/form.js").Form} form */
  const command = ({ values: { least, most }, changed }) =>
    most || !changed.includes("most") ? `hostctl function scale ${exact} --min ${least || 0}${most && ` --max ${most}`}` : "";
  return html`<${Action} text="Scale" what=${`How many containers may ${whose(sharing.owner, `function ${name}`)} have?`} disabled=${lacks(sharing, "change")} method="PATCH" path=${`/functions/${of.id}/autoscaler`}
    fields=${{ least: String(of.min_containers), most: String(of.max_containers ?? "") }} needsChange body=${body}
    done="It has new limits" command=${command} consequence="This holds until the app is deployed again.">
    <${Field} name="least" label="At least" api="min_containers" type="number" min="0" required />
    <${Field} name="most" label="At most" api="max_containers" type="number" min="1" placeholder="any number" />
  <//>`;
}

const CALLS = [
  { name: "Call", of: (/** @type {any} */ each) => html`<a class="mono" href=${`/calls/${each.id}`}>${each.id}</a>` },
  { name: "State", of: (/** @type {any} */ each) => html`<${State} state=${each.state} />` },
  { name: "Why", wide: true, grow: true, of: (/** @type {any} */ each) => html`<span title=${each.why}>${whyOf(each)}</span>` },
  { name: "Took", right: true, of: (/** @type {any} */ each) => duration(each.finished_at_us && each.finished_at_us - each.created_at_us) },
  { name: "Begun", right: true, of: (/** @type {any} */ each) => html`<${Ago} at=${each.created_at_us} />` },
];

/** Errors that differ in numbers only are the same. @param {any[]} calls newest first */
export function grouped(calls) {
  /** @type {Map<string, {text: string, count: number, last: any}>} */
  const groups = new Map();
  for (const call of calls) {
    if (call.state !== "failed") continue;
    const text = whyOf(call);
    const kind = text.replace(/\d+/g, "0");
    const group = groups.get(kind) ?? { text, count: 0, last: call };
    group.count++;
    groups.set(kind, group);
  }
  return [...groups.values()].sort((a, b) => b.count - a.count);
}

const ERRORS = [
  { name: "Error", grow: true, of: (/** @type {any} */ each) => html`<span title=${each.text}>${each.text}</span>` },
  { name: "Calls", right: true, of: (/** @type {any} */ each) => each.count },
  { name: "Last", right: true, of: (/** @type {any} */ each) => html`<a href=${`/calls/${each.last.id}?tab=error`}><${Ago} at=${each.last.created_at_us} /></a>` },
];

/** @param {{calls: any[]}} props */
function Errors({ calls }) {
  const groups = grouped(calls);
  return groups.length ? html`<${Table} rows=${groups} columns=${ERRORS} name="errors" id=${(/** @type {any} */ each) => each.text} />` : html`<${Empty} title="None of the latest calls failed" />`;
}
