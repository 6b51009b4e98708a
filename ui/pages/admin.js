// Who belongs to the cluster: the copies of its state, people, and the tokens of both people and hosts.
import { html } from "../vendor/preact.js";
import { Action } from "../lib/action.js";
import { commandLine, digits, moment } from "../lib/fmt.js";
import { Field } from "../lib/form.js";
import { useOriginForOthers } from "../lib/origin.js";
import { useResource } from "../lib/live.js";
import { whose } from "../lib/owners.js";
import { Ago, Empty, Loaded, reveal, State } from "../lib/page.js";
import { refusal, ROLES } from "../lib/session.js";
import { List, Table } from "../lib/table.js";

/** @typedef {import("../lib/form.js").Form} Form */

const ROLE_TEXTS = [["viewer", "viewer: looks, and runs nothing"], ["user", "user: runs code"], ["operator", "operator: looks after hosts too"], ["admin", "admin: decides who belongs here"]];
const RoleField = () => html`<${Field} name="role" label="Role" options=${ROLE_TEXTS} />`;

/** @param {{label: string}} props */
const UserName = ({ label }) => html`<${Field} name="name" label=${label} required
  pattern="[a-z0-9][a-z0-9_.@\\-]*" title="Small letters and digits, with _ . @ - inside" />`;

/** @param {Form} form */
const valuesOf = (form) => form.values;
const NEW_USER = { name: "", role: "user" };

export function AddUser() {
  /** @param {Form} form */
  const command = ({ values }) => `hostctl user add ${values.name || "NAME"} --role ${values.role}`;
  return html`<${Action} text="Add a user" what="Add a user" needs="admin" path="/users"
    fields=${NEW_USER} body=${valuesOf} done="The user is added" command=${command}
    consequence="To let people in, invite them instead: that adds them and gives each a link.">
    <${UserName} label="Name" /><${RoleField} />
  <//>`;
}

/** A link for somebody else's browser. @param {{user: api.UserInfo}} props */
function SignIn({ user }) {
  const origin = useOriginForOthers();
  /** @param {api.LinkReply} made */
  const show = (made) => reveal(`Send this to ${user.name}`, origin + made.path);
  return html`<${Action} text="Sign-in link" what=${`Sign in ${user.name}?`} needs="admin"
    path="/session/links" body=${() => ({ user: user.id })} seen=${user.role} after=${show}
    command=${`hostctl open --print --user ${user.name}`}
    consequence="This link signs one browser in as them. It works once, for 15 minutes." />`;
}

/** @param {api.UserInfo} user */
function userActions(user) {
  const { name, role } = user;
  const change = { needs: "admin", method: "PATCH", path: `/users/${user.id}`, seen: role };
  const access = user.is_disabled
    ? html`<${Action} text="Enable" ...${change} body=${() => ({ is_disabled: false })}
        done=${`${name} may come in again`} />`
    : html`<${Action} text="Disable" ...${change} body=${() => ({ is_disabled: true })}
        what=${`Shut ${name} out?`} done=${`${name} is shut out`}
        consequence="All their tokens and browsers are refused at once. What they made goes on."
        command=${`hostctl user change ${name} --disable`} />`;
  /** @param {Form} form */
  const command = ({ values }) => `hostctl user change ${name} --role ${values.role}`;
  return html`<${SignIn} user=${user} />
    <${Action} text="Change role" what=${`What may ${name} do?`} ...${change} fields=${{ role }}
      needsChange body=${valuesOf} command=${command}
      done=${(/** @type {Form} */ { values }) => `${name} is ${values.role}`}><${RoleField} /><//>
    ${access}
    <${Action} text="Remove" danger ...${change} method="DELETE" what=${`Remove ${name}?`}
      effects=${`/users/${user.id}/removal-effects`}
      typed=${name} done=${`${name} is removed`} command=${`hostctl user delete ${name}`}
      consequence=${"Their tokens are gone for good. What they made stays, and so do the people" +
      " whom they have invited."} />`;
}

const USERS = [
  { name: "User", by: (/** @type {any} */ user) => user.name, of: (/** @type {any} */ user) => html`<strong>${user.name}</strong>` },
  { name: "Role", by: (/** @type {any} */ user) => ROLES.indexOf(user.role), of: (/** @type {any} */ user) => user.role },
  { name: "Unix account", wide: true, by: (/** @type {any} */ user) => user.unix, of: (/** @type {any} */ user) => user.unix || "none" },
  { name: "State", wide: true, grow: true, by: (/** @type {any} */ user) => user.state, of: (/** @type {any} */ user) => html`<${State} state=${user.state} />` },
  { name: "Invited by", wide: true, by: (/** @type {any} */ user) => user.invited_by.join(), of: (/** @type {any} */ user) => user.invited_by.join(", ") || "–" },
  { name: "Tokens", right: true, by: (/** @type {any} */ user) => user.tokens, of: (/** @type {any} */ user) => user.tokens },
  { name: "Added", wide: true, right: true, by: (/** @type {any} */ user) => user.created_at_us, of: (/** @type {any} */ user) => html`<${Ago} at=${user.created_at_us} />` },
  { name: "Actions", silent: true, right: true, of: userActions },
];

export function Users() {
  const empty = html`<${Empty} title="No users yet" command="hostctl user invite alice bob">Until there are some, whoever may use a host's socket or has its token is an admin.<//>`;
  return html`${refusal("admin") ? null : html`<${Waiting} />`}<${List} resource=${useResource("/users", "state")} columns=${USERS} name="users" empty=${empty} />`;
}

/** @param {{asked: api.AccessRequestInfo}} props */
function Approve({ asked }) {
  /** @param {Form} form */
  const command = ({ values }) => `hostctl user approve ${asked.id} ${values.name || "NAME"} --role ${values.role}`;
  const consequence =
    "People may be able to choose their name and address at the provider, so check that the" +
    ` person has told you the id ${asked.id}. The new user has no Unix account.`;
  return html`<${Action} text="Approve" needs="admin" path=${`/access-requests/${asked.id}/approve`}
    what=${`Let ${asked.email || asked.name || asked.subject} in?`} consequence=${consequence}
    fields=${NEW_USER} body=${valuesOf} command=${command}
    done=${(/** @type {Form} */ { values }) => `${values.name} can sign in`}>
    <${UserName} label="User name" /><${RoleField} />
  <//>`;
}

const WAITING = [
  { name: "Request", wide: true, of: (/** @type {any} */ each) => html`<span class="mono">${each.id}</span>` },
  { name: "Name at the provider", wide: true, of: (/** @type {any} */ each) => each.name },
  { name: "E-mail", grow: true, of: (/** @type {any} */ each) => each.email + (each.email && !each.is_email_verified ? " (not verified)" : "") },
  { name: "Asked", wide: true, right: true, of: (/** @type {any} */ each) => html`<${Ago} at=${each.asked_at_us} />` },
  { name: "Actions", silent: true, right: true, of: (/** @type {any} */ each) => html`<${Approve} asked=${each} /><${Action} text="Reject" danger needs="admin" method="DELETE" path=${`/access-requests/${each.id}`} done="The request is removed" />` },
];

/** People who have signed in at the lab's provider and are no users yet. */
function Waiting() {
  const rows = useResource("/access-requests", "state").data?.items;
  return rows?.length ? html`<h2>Waiting for approval</h2><${Table} rows=${rows} columns=${WAITING} name="waiting" id=${(/** @type {any} */ each) => each.id} /><h2>Users</h2>` : null;
}

export function AddToken() {
  /** @type {api.UserInfo[]} */
  const users = useResource("/users", "state").data?.items ?? [];
  const origin = useOriginForOthers();
  const client = useResource("/client", "state").data;
  /** @param {api.TokenInfo} made */
  function show({ token }) {
    const windows = client?.windows_command ? `# The same on Windows\n${client.windows_command} ${token}\n\n` : "";
    const laptop = `# On a laptop: install the client and log in\n${client?.command} ${token}\n\n`;
    const lines = client?.command ? `${laptop}${windows}# Or, for a program\n` : "";
    reveal("Copy the token now: it is not shown again", `${lines}export HOSTD_URL=${origin}\nexport HOSTD_TOKEN=${token}`);
  }
  /** @param {Form} form */
  const body = ({ values: { user, name, days } }) => ({ user, name, valid_s: Number(days) * 86_400 || null });
  /** @param {Form} form */
  const command = ({ values: { user, name, days } }) =>
    `hostctl token create ${commandLine([...(user ? ["--user", user] : []), "--for", name, "--days", days])}`;
  const consequence =
    "Whoever has it is this user, on every host of the cluster. It ends with your own sign-in at" +
    " the latest, so within 7 days: for a lasting one, run the command on a host.";
  const options = [["", "you"], ...users.map((each) => [each.name, each.name])];
  return html`<${Action} text="New token" what="New token" needs="viewer" path="/tokens"
    fields=${{ user: "", name: "", days: "90" }} body=${body} after=${show} command=${command}
    consequence=${consequence}>
    <${Field} name="user" label="User" options=${options} />
    <${Field} name="name" label="What it is for" placeholder="laptop" />
    <${Field} name="days" label="Days until it ends, 0: never" api="valid_s" type="number" min="0"
      required />
  <//>`;
}

const TOKENS = [
  { name: "Token", by: (/** @type {any} */ each) => each.name, of: (/** @type {any} */ each) => each.name || html`<span class="mono">${each.id}</span>` },
  { name: "User", grow: true, by: (/** @type {any} */ each) => each.user, of: (/** @type {any} */ each) => each.user },
  { name: "Issued by", wide: true, by: (/** @type {any} */ each) => each.issuer, of: (/** @type {any} */ each) => each.issuer || "–" },
  { name: "Ends", right: true, by: (/** @type {any} */ each) => each.expires_at_us || Infinity, of: (/** @type {any} */ each) => (each.expires_at_us ? moment(each.expires_at_us).slice(0, 10) + (each.is_renewed ? ", renewed by use" : "") : "never") },
  { name: "Made", wide: true, right: true, by: (/** @type {any} */ each) => each.created_at_us, of: (/** @type {any} */ each) => html`<${Ago} at=${each.created_at_us} />` },
  { name: "Actions", silent: true, right: true, of: (/** @type {any} */ each) => html`<${Action} text="Revoke" danger needs="viewer" method="DELETE" path=${`/tokens/${each.id}`} what=${`Revoke ${whose(each.user, `token ${each.name || each.id}`)}?`} done="The token is useless now"
    consequence="Programs that use it are refused, and browsers that signed in with it are signed out." command=${`hostctl token revoke ${each.id}`} />` },
];
const JOINS = [
  { name: "Join token", of: (/** @type {any} */ each) => html`<span class="mono">${each.id}</span>` },
  { name: "Lets in", grow: true, of: (/** @type {any} */ each) => each.role },
  { name: "Uses left", right: true, of: (/** @type {any} */ each) => each.uses_left },
  { name: "Ends", right: true, of: (/** @type {any} */ each) => moment(each.expires_at_us).slice(0, 16) },
  { name: "Actions", silent: true, right: true, of: (/** @type {any} */ each) => html`<${Action} text="Revoke" danger needs="admin" method="DELETE" path=${`/host-tokens/${each.id}`} done="No host can join with it any more" />` },
];

export function Tokens() {
  const joins = useResource(refusal("operator") ? null : "/host-tokens", "state").data?.items;
  const empty = html`<${Empty} title="No tokens of users" command="hostctl token create --user alice">Programs and laptops show a token to be let in as a user.<//>`;
  return html`<${List} resource=${useResource("/tokens", "state")} columns=${TOKENS} name="tokens" empty=${empty} />
    ${joins?.length ? html`<h2>Tokens for new hosts</h2><${Table} rows=${joins} columns=${JOINS} name="joins" id=${(/** @type {any} */ each) => each.id} />` : null}`;
}

const MEMBERS = [
  { name: "Member", of: (/** @type {any} */ each) => html`<code>${each.id}</code>${each.is_here ? " (this host)" : ""}` },
  { name: "Role", grow: true, of: (/** @type {any} */ each) => html`<${State} state=${each.is_leader ? "leader" : each.role} />` },
  { name: "Entries behind", right: true, of: (/** @type {any} */ each) => digits(each.behind) },
  { name: "Silent", right: true, of: (/** @type {any} */ each) => `${each.silent_s.toFixed(1)} s` },
  { name: "Actions", silent: true, right: true, of: (/** @type {any} */ each) => each.is_leader || each.role !== "voter" ? "" : html`<${Action} text="Let it lead" needs="operator" method="PUT" path="/cluster/leader" body=${() => ({ member: each.id })}
    what="Hand the leadership over?" consequence="Work goes on; changes pause for a moment." done="The leadership is handed over" command=${`hostctl cluster transfer-leader ${each.id}`} />` },
];

export function Members() {
  return html`<${Loaded} of=${useResource("/cluster/members", "metrics")}>${(/** @type {any} */ data) => html`<${Table} rows=${data.items} columns=${MEMBERS} name="members" id=${(/** @type {any} */ each) => each.id} />`}<//>
    <h2>What the cluster can bear</h2>
    <${Loaded} of=${useResource("/cluster/check", "metrics")}>${(/** @type {any} */ data) => html`<ul class="checks panel">${data.items.map((/** @type {any} */ each) => html`<li><${State} state=${each.status} /><div><strong>${each.id}</strong> ${each.found}${each.why ? html`<p class="muted">${each.why}</p>` : null}${each.fix ? html`<p>${each.fix}</p>` : null}</div></li>`)}</ul>`}<//>`;
}
