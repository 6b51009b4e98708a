// Invites people, and lists those who have not accepted yet.
import { html } from "../../vendor/preact.js";
import { Action } from "../../lib/action.js";
import { moment } from "../../lib/fmt.js";
import { Field } from "../../lib/form.js";
import { commandLine } from "../../lib/jobs.js";
import { useResource } from "../../lib/live.js";
import { useOriginForOthers } from "../../lib/origin.js";
import { Empty, reveal } from "../../lib/page.js";
import { ROLES } from "../../lib/session.js";
import { List } from "../../lib/table.js";

/** @typedef {import("../../lib/form.js").Form} Form */

const ROLE_TEXTS = [["", "user, or the role that they have"], ...ROLES.map((e) => [e, e])];

/** @param {Form} form */
const namesOf = ({ values }) => values.names.split(/[\s,;]+/).filter(Boolean);

/** @param {Form} form */
const bodyOf = (form) => ({
  people: namesOf(form).map((name) => ({ name, role: form.values.role || null })),
});

/** @param {Form} form */
function commandOf(form) {
  const { role } = form.values;
  return `hostctl user invite ${commandLine(namesOf(form)) || "NAME"}${role && ` --role ${role}`}`;
}

/** @param {{again?: string}} props `again` names a person whose link is to be replaced. */
export function Invite({ again = "" }) {
  const origin = useOriginForOthers();
  /** @type {api.ClientCommand | undefined} */
  const client = useResource("/client", "state").data;
  /** @param {api.Page<api.InvitationInfo>} made */
  const show = (made) => {
    const links = made.items.map((each) => `${each.user} ${origin}${each.path}`);
    reveal("Send each person their own link", links.join("\n"));
  };
  return html`<${Action} text=${again ? "Invite again" : "Invite people"} what="Invite people"
    needs="admin" path="/invitations" fields=${{ names: again, role: "" }} body=${bodyOf}
    after=${show} command=${commandOf}
    consequence="Each person gets a link that works once, and that replaces their last one.">
    <${Field} name="names" label="User names" api="people" required rows="2"
      placeholder="alice bob" />
    <${Field} name="role" label="Role" options=${ROLE_TEXTS} />
    ${client?.hint && html`<p class="banner warn">${client.hint}</p>`}
  <//>`;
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
