// The lab's settings: each value in effect, where it comes from, and the forms that change it.
import { html } from "../../vendor/preact.js";
import { Action } from "../../lib/action.js";
import { Field } from "../../lib/form.js";
import { commandLine } from "../../lib/jobs.js";
import { useResource } from "../../lib/live.js";
import { Ago, Loaded } from "../../lib/page.js";

/** A setting stands under the first title whose pattern fits. @type {[RegExp, string][]} */
const TITLES = [
  [/^\w+$/, "Switches"],
  [/_days$/, "Retention"],
  [/^limits\./, "Limits"],
  [/^mail\./, "Mail"],
  [/^slurm\./, "Slurm's commands"],
  [/^peer\./, "Storage"],
  [/^(cache|build)\./, "Mirrors"],
];

/** A retention that is typed to its end, so that the daemon need not refuse it. */
const DURATION = /^\s*([1-9][\d.]*)\s*([hdwy]|mo|(hour|day|week|month|year)s?)?\s*$/i;

/** @param {api.LabSetting} setting */
const titleOf = ({ id }) => TITLES.find(([pattern]) => pattern.test(id))?.[1] ?? "Web and network";

/** @param {api.LabSetting} setting */
function effectOf(setting) {
  if (titleOf(setting) === "Retention") return "Anything older is deleted within an hour.";
  return `It takes effect ${setting.needs_restart ? "when a host restarts" : "at once"}.`;
}

/**
 * Says what a shorter retention would delete. Without a value, it is about the default.
 * @param {{setting: api.LabSetting, value?: string}} props
 */
function Deletions({ setting, value }) {
  const query = value === undefined ? "" : `?value=${encodeURIComponent(value)}`;
  const path = `/cluster/settings/${setting.id}/effect${query}`;
  const isComplete = value === undefined || DURATION.test(value);
  const isAsked = titleOf(setting) === "Retention" && isComplete;
  const { data } = useResource(isAsked ? path : null, "state");
  return data?.deletes ? html`<p class="banner warn">Take care: ${data.text}.</p>` : null;
}

/** @param {{setting: api.LabSetting}} props */
function Actions({ setting }) {
  const { id, choices, is_secret: isSecret } = setting;
  const common = { needs: "admin", path: `/cluster/settings/${id}`, seen: setting.changed_at_us };
  const kind = isSecret ? { type: "password", autocomplete: "new-password", required: true } : {};
  const options = choices.length ? choices.map((each) => [each, each]) : undefined;
  /** @param {import("../../lib/form.js").Form} form */
  const fields = ({ values }) => html`
    <${Field} name="value" label="Value" options=${options} ...${kind} />
    <${Deletions} setting=${setting} value=${values.value} />`;
  /** @param {import("../../lib/form.js").Form} form */
  const command = ({ values }) =>
    `hostctl cluster set ${commandLine([id, isSecret ? "-" : values.value])}`;
  return html`
    ${
      setting.source === "lab" &&
      titleOf(setting) !== "Switches" &&
      html`
      <${Action} key="reset" text="Reset" what=${`Reset ${id}?`} method="DELETE" ...${common}
        consequence=${`Its default is ${setting.default || "empty"}. ${effectOf(setting)}`}
        done=${`${id} is reset`} command=${`hostctl cluster unset ${id}`}>
        <${Deletions} setting=${setting} />
      <//>`
    }
    <${Action} key="change" text="Change" what=${`Change ${id}`} method="PUT" ...${common}
      fields=${{ value: isSecret ? "" : setting.value }} command=${command} done=${`${id} is set`}
      body=${(/** @type {import("../../lib/form.js").Form} */ form) => form.values}
      consequence=${`${setting.meaning} ${effectOf(setting)}`}>${fields}<//>`;
}

/** @param {api.LabSetting} setting */
function drawSetting(setting) {
  const { id, value, in_effect: inEffect, changed_by: admin } = setting;
  const source = setting.source === "lab" ? "set for the lab" : "default";
  return html`<li key=${id} class="entry">
    <div><strong class="mono">${id}</strong><p class="muted">${setting.meaning}</p></div>
    <div>
      <code>${inEffect || "–"}</code>
      <p class="muted">
        ${source}${value !== inEffect && `: ${value || "empty"}`}
        ${admin && html`, changed by ${admin} <${Ago} at=${setting.changed_at_us} />`}
      </p>
      ${setting.hosts.map(
        (each) =>
          html`<p class="muted">${each.host} (${each.source}): ${each.value || "empty"}</p>`,
      )}
    </div>
    <div class="actions"><${Actions} setting=${setting} /></div>
    ${setting.notes.map((note) => html`<p class="banner warn">${note}</p>`)}
  </li>`;
}

/** @param {api.Page<api.LabSetting>} page */
const drawGroups = ({ items }) =>
  [...Map.groupBy(items, titleOf)].map(
    ([title, settings]) =>
      html`<h2>${title}</h2><ul class="panel settings">${settings.map(drawSetting)}</ul>`,
  );

export function Settings() {
  return html`<${Loaded} of=${useResource("/cluster/settings", "state")}>${drawGroups}<//>`;
}
