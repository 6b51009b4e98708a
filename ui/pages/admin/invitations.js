// Invites people, and lists those who have not accepted yet.
import { html, useState } from "../../vendor/preact.js";
import { Action } from "../../lib/action.js";
import { moment } from "../../lib/fmt.js";
import { useForm } from "../../lib/form.js";
import { commandLine } from "../../lib/jobs.js";
import { useResource } from "../../lib/live.js";
import { useOriginForOthers } from "../../lib/origin.js";
import { Empty, Secret } from "../../lib/page.js";
import { ROLES } from "../../lib/session.js";
import { List } from "../../lib/table.js";

/** @param {{again?: string}} props `again` names a person whose link is to be replaced. */
export function Invite({ again = "" }) {
  const { values, field, reset } = useForm({ names: again, role: "" });
  const [links, setLinks] = useState("");
  const origin = useOriginForOthers();
  /** @type {api.ClientCommand | undefined} */
  const client = useResource("/client", "state").data;
  const names = values.names.split(/[\s,;]+/).filter(Boolean);
  const shown = names.length ? names : ["NAME"];
  const people = names.map((name) => ({ name, role: values.role || null }));
  /** @param {api.Page<api.InvitationInfo>} made */
  const show = (made) => {
    setLinks(made.items.map((each) => `${each.user} ${origin}${each.path}`).join("\n"));
    reset();
  };
  const role = values.role && ` --role ${values.role}`;
  return html`
    <${Action} text=${again ? "Invite again" : "Invite people"} what="Invite people" needs="admin"
      path="/invitations" body=${() => ({ people })} after=${show}
      command=${`hostctl user invite ${commandLine(shown)}${role}`}
      consequence="Each person gets a link that works once, and that replaces their last one.">
      <label>User names <textarea required placeholder="alice bob" ...${field("names")} /></label>
      <label>Role <select ...${field("role")}>
        <option value="">user, or the role that they have</option>
        ${ROLES.map((each) => html`<option value=${each}>${each}</option>`)}
      </select></label>
      ${client?.hint && html`<p class="banner warn">${client.hint}</p>`}
    <//>
    <${Secret} title="Send each person their own link" text=${links} done=${() => setLinks("")} />`;
}

/** @type {import("../../lib/table.js").Column<api.UserInfo>[]} */
const COLUMNS = [
  { name: "User", by: (user) => user.name, of: (user) => html`<strong>${user.name}</strong>` },
  { name: "Role", grow: true, by: (user) => user.role, of: (user) => user.role },
  { name: "Link ends", right: true, of: (user) => moment(user.invited_until_us).slice(0, 16) },
  {
    name: "Actions",
    silent: true,
    below: true,
    of: (user) => html`<${Invite} again=${user.name} />`,
  },
];

/** @param {api.Page<api.UserInfo>} users */
const invited = (users) => users.items.filter((user) => user.invited_until_us && !user.is_disabled);

export function Invitations() {
  const empty = html`<${Empty} title="No invitation is open" command="hostctl user invite alice">
    An invitation signs a person's browser in, and shows the line that sets up their laptop.
  <//>`;
  return html`<${List} resource=${useResource("/users", "state")} rows=${invited}
    columns=${COLUMNS} name="invitations" empty=${empty} />`;
}
