// The fair shares of users and groups, and the form that sets their weights, guarantees and caps.
import { html } from "../../vendor/preact.js";
import { Action } from "../../lib/action.js";
import { count, digits } from "../../lib/fmt.js";
import { Field } from "../../lib/form.js";
import { commandLine } from "../../lib/jobs.js";
import { useResource } from "../../lib/live.js";
import { Empty } from "../../lib/page.js";
import { List } from "../../lib/table.js";

/** @type {{key: keyof api.ShareRule, label: string, flag: string, step?: string}[]} */
const FIELDS = [
  { key: "group", label: "Member of", flag: "--group" },
  { key: "weight", label: "Weight", flag: "--weight", step: "any" },
  { key: "gpus_guaranteed", label: "Guaranteed GPUs", flag: "--guarantee", step: "1" },
  { key: "gpus_max", label: "Most GPUs at once", flag: "--max-gpus", step: "1" },
  { key: "gpu_hours_max", label: "Most GPU-hours", flag: "--max-gpu-hours", step: "any" },
  { key: "queued_max", label: "Most jobs", flag: "--max-jobs", step: "1" },
];

/** @param {api.ShareInfo} share */
const nameOf = ({ kind, name }) => (kind === "group" ? `@${name}` : name || "(everybody)");

/** @param {string} name A group's name begins with an at sign. */
function pathOf(name) {
  const [kind, bare] = name.startsWith("@") ? ["groups", name.slice(1)] : ["users", name];
  return `/shares/${kind}/${encodeURIComponent(bare)}`;
}

/** @typedef {import("../../lib/form.js").Form} Form */

/** A group is no member of a group. @param {Form} form */
const shownFields = ({ values }) =>
  FIELDS.filter(({ key }) => key !== "group" || !values.name.startsWith("@"));

/** @param {Form} form */
const changedFields = (form) => shownFields(form).filter(({ key }) => form.changed.includes(key));

/** @param {Form} form */
function bodyOf(form) {
  const changes = changedFields(form).map(({ key, step }) => {
    const text = form.values[key];
    if (text === "") return [key, null];
    return [key, step ? Number(text) : text.replace(/^@/, "")];
  });
  return Object.fromEntries(changes);
}

/** @param {Form} form */
function commandOf(form) {
  const { values } = form;
  const flags = changedFields(form).flatMap((e) => (values[e.key] ? [e.flag, values[e.key]] : []));
  return `hostctl share set ${commandLine([values.name || "NAME", ...flags])}`;
}

/** @param {{share?: api.ShareInfo}} props Without a share, the form asks whose it is. */
export function SetShare({ share }) {
  const before = Object.fromEntries(FIELDS.map(({ key }) => [key, String(share?.rule[key] ?? "")]));
  before.name = share ? nameOf(share) : "";
  /** @param {(typeof FIELDS)[number]} field */
  const draw = ({ key, label, step }) => html`<${Field} key=${key} name=${key} label=${label}
    ...${step ? { type: "number", min: 0, step } : {}} />`;
  /** @param {Form} form */
  const fields = (form) => html`
    ${!share && html`<${Field} name="name" label="User, or @group" required />`}
    <div class="pairs">${shownFields(form).map(draw)}</div>`;
  return html`<${Action} text=${share ? "Change" : "Set a share"} needs="operator"
    what=${share ? `The share of ${before.name}` : "Set a share"} done="The share is set"
    method="PATCH" path=${(/** @type {Form} */ form) => pathOf(form.values.name)}
    fields=${before} needsChange body=${bodyOf} command=${commandOf}
    consequence=${share && "A field that you empty returns to its default."}>${fields}<//>`;
}

/** @param {api.ShareInfo} share */
function actionsOf(share) {
  const name = nameOf(share);
  return (
    share.name &&
    html`<${SetShare} share=${share} />
    <${Action} text="Remove" danger needs="operator" method="DELETE" path=${pathOf(name)}
      what=${`Remove the rule of ${name}?`} done="The rule is removed" seen=${share.rule}
      consequence="Its weight, guarantee and caps end. Running work goes on." />`
  );
}

/** @param {api.ShareInfo} share */
function ruleOf({ rule, members }) {
  const text = [
    rule.group && `in @${rule.group}`,
    members.length && count(members.length, "member"),
    `weight ${rule.weight}`,
    rule.gpus_guaranteed && `${count(rule.gpus_guaranteed, "GPU")} guaranteed`,
    rule.gpus_max !== null && `at most ${count(rule.gpus_max, "GPU")}`,
    rule.gpu_hours_max !== null && `at most ${count(rule.gpu_hours_max, "GPU-hour")}`,
    rule.queued_max !== null && `at most ${count(rule.queued_max, "job")}`,
  ]
    .filter(Boolean)
    .join(", ");
  return html`<span title=${text}>${text}</span>`;
}

/** @type {import("../../lib/table.js").Column<api.ShareInfo>[]} */
const COLUMNS = [
  { name: "Name", by: nameOf, of: (each) => html`<strong>${nameOf(each)}</strong>` },
  { name: "Rule", grow: true, below: true, of: ruleOf },
  { name: "GPUs held", right: true, by: (each) => each.gpus, of: (each) => digits(each.gpus) },
  { name: "Fair share", right: true, of: (each) => digits(each.gpus_share) },
  { name: "GPU-hours", right: true, wide: true, of: (each) => digits(each.gpu_hours) },
  { name: "Usage", right: true, wide: true, of: (each) => `${Math.round(each.usage * 100)} %` },
  { name: "Actions", silent: true, right: true, below: true, of: actionsOf },
];

export function Shares() {
  const empty = html`<${Empty} title="Everybody has an equal share">
    Users appear here once they have run something, or have a rule.
  <//>`;
  return html`<${List} resource=${useResource("/shares", "state", "metrics")} columns=${COLUMNS}
    name="shares" id=${nameOf} empty=${empty} />`;
}
