// Who belongs to the cluster: the copies of its state, people, and the tokens of both people and hosts.
import { html, signal, useState } from "../vendor/preact.js";
import { Action } from "../lib/action.js";
import { digits, moment } from "../lib/fmt.js";
import { useOriginForOthers } from "../lib/origin.js";
import { useResource } from "../lib/live.js";
import { whose } from "../lib/owners.js";
import { Ago, Empty, Loaded, Secret, State } from "../lib/page.js";
import { refusal, ROLES } from "../lib/session.js";
import { List, Table } from "../lib/table.js";

/** @param {{value: string, onChange: (role: string) => void}} props */
const RoleChoice = ({ value, onChange }) => html`<label>Role <select value=${value} onChange=${(/** @type {any} */ e) => onChange(e.target.value)}>
  <option value="viewer">viewer: looks at everything</option><option value="user">user: runs code</option>
  <option value="operator">operator: looks after hosts too</option><option value="admin">admin: decides who belongs here</option>
</select></label>`;

/** What the last change has meant for other people. It stays until it is closed. */
const review = signal("");
/** @param {{notes?: string[]}} reply */
const showReview = (reply) => (review.value = (reply.notes ?? []).join("\n"));
const Review = () => html`<${Secret} title="Review what this change means" text=${review.value} done=${() => (review.value = "")} />`;

export function AddUser() {
  const [name, setName] = useState("");
  const [role, setRole] = useState("user");
  return html`<${Action} text="Add a user" what="Add a user" needs="admin" path="/users" body=${() => ({ name, role })} done=${`${name} is a user`} command=${`hostctl user add ${name || "NAME"} --role ${role}`}
    consequence="To let people in, invite them instead: that adds them and gives each a link.">
    <label>Name <input required pattern="[a-z0-9][a-z0-9_.@\\-]*" value=${name} onInput=${(/** @type {any} */ e) => setName(e.target.value)} /></label>
    <${RoleChoice} value=${role} onChange=${setRole} />
  <//>`;
}

/** @param {{user: any}} props */
function ChangeRole({ user }) {
  const [role, setRole] = useState(user.role);
  return html`<${Action} text="Change role" what=${`What may ${user.name} do?`} needs="admin" method="PATCH" path=${`/users/${user.id}`} body=${() => ({ role })} after=${showReview} done=${`${user.name} is ${role}`} command=${`hostctl user change ${user.name} --role ${role}`}>
    <${RoleChoice} value=${role} onChange=${setRole} /><//>`;
}

/** A link for somebody else's browser. @param {{user: any}} props */
function SignIn({ user }) {
  const [link, setLink] = useState("");
  const origin = useOriginForOthers();
  return html`<${Action} text="Sign-in link" what=${`Sign in ${user.name}?`} needs="admin" path="/session/links" body=${() => ({ user: user.id })} after=${(/** @type {any} */ made) => setLink(origin + made.path)} command=${`hostctl open --print --user ${user.name}`}
      consequence="This makes a link that signs one browser in as them. It works once, for 15 minutes." />
    <${Secret} title=${`Send this to ${user.name}`} text=${link} done=${() => setLink("")} />`;
}

/** @param {any} user */
const userActions = (user) => html`<${SignIn} user=${user} /><${ChangeRole} user=${user} />
  <${Action} text=${user.is_disabled ? "Enable" : "Disable"} needs="admin" method="PATCH" path=${`/users/${user.id}`} body=${() => ({ is_disabled: !user.is_disabled })} after=${showReview} done=${user.is_disabled ? `${user.name} may come in again` : `${user.name} is shut out`}
    what=${user.is_disabled ? undefined : `Shut ${user.name} out?`} consequence="All their tokens and browsers are refused at once. What they made goes on." command=${`hostctl user change ${user.name} --disable`} />
  <${Action} text="Remove" danger needs="admin" method="DELETE" path=${`/users/${user.id}`} what=${`Remove ${user.name}?`} typed=${user.name} after=${showReview} done=${`${user.name} is removed`} consequence="Their tokens are gone for good. What they made stays, and so do the people whom they have invited." command=${`hostctl user delete ${user.name}`} />`;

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
  return html`${refusal("admin") ? null : html`<${Waiting} />`}<${List} resource=${useResource("/users", "state")} columns=${USERS} name="users" empty=${empty} /><${Review} />`;
}

/** @param {{asked: any}} props */
function Approve({ asked }) {
  const [name, setName] = useState("");
  const [role, setRole] = useState("user");
  return html`<${Action} text="Approve" what=${`Let ${asked.email || asked.name || asked.subject} in?`} needs="admin" path=${`/access-requests/${asked.id}/approve`} body=${() => ({ name, role })} done=${`${name} can sign in`}
    command=${`hostctl user approve ${asked.id} ${name || "NAME"} --role ${role}`} consequence=${`People may be able to choose their name and address at the provider, so check that the person has told you the id ${asked.id}. The new user has no Unix account.`}>
    <label>User name <input required pattern="[a-z0-9][a-z0-9_.@\\-]*" value=${name} onInput=${(/** @type {any} */ e) => setName(e.target.value)} /></label>
    <${RoleChoice} value=${role} onChange=${setRole} />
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
  const users = useResource("/users", "state").data?.items ?? [];
  const [user, setUser] = useState("");
  const [name, setName] = useState("");
  const [days, setDays] = useState("90");
  const [made, setMade] = useState("");
  const origin = useOriginForOthers();
  const client = useResource("/client", "state").data;
  const windows = client?.windows_command ? `# The same on Windows\n${client.windows_command} ${made}\n\n` : "";
  const laptop = client?.command ? `# On a laptop: install the client and log in\n${client.command} ${made}\n\n${windows}# Or, for a program\n` : "";
  return html`<${Action} text="New token" what="New token" needs="viewer" path="/tokens" body=${() => ({ user, name, valid_s: Number(days) * 86_400 || null })} after=${(/** @type {any} */ reply) => setMade(reply.token)}
      command=${`hostctl token create${user && ` --user ${user}`} --for "${name}" --days ${days}`} consequence="Whoever has it is this user, on every host of the cluster. It ends with your own sign-in at the latest, so within 7 days: for a lasting one, run the command on a host.">
      <label>User <select value=${user} onChange=${(/** @type {any} */ e) => setUser(e.target.value)}><option value="">you</option>${users.map((/** @type {any} */ each) => html`<option>${each.name}</option>`)}</select></label>
      <label>What it is for <input value=${name} placeholder="laptop" onInput=${(/** @type {any} */ e) => setName(e.target.value)} /></label>
      <label>Days until it ends, 0: never <input type="number" min="0" value=${days} onInput=${(/** @type {any} */ e) => setDays(e.target.value)} /></label>
    <//>
    <${Secret} title="Copy the token now: it is not shown again" text=${made && `${laptop}export HOSTD_URL=${origin}\nexport HOSTD_TOKEN=${made}`} done=${() => setMade("")} />`;
}

const TOKENS = [
  { name: "Token", by: (/** @type {any} */ each) => each.name, of: (/** @type {any} */ each) => each.name || html`<span class="mono">${each.id}</span>` },
  { name: "User", grow: true, by: (/** @type {any} */ each) => each.user, of: (/** @type {any} */ each) => each.user },
  { name: "Issued by", wide: true, by: (/** @type {any} */ each) => each.issuer, of: (/** @type {any} */ each) => each.issuer || "–" },
  { name: "Ends", right: true, by: (/** @type {any} */ each) => each.expires_at_us || Infinity, of: (/** @type {any} */ each) => (each.expires_at_us ? moment(each.expires_at_us).slice(0, 10) + (each.is_renewed ? ", renewed by use" : "") : "never") },
  { name: "Made", right: true, by: (/** @type {any} */ each) => each.created_at_us, of: (/** @type {any} */ each) => html`<${Ago} at=${each.created_at_us} />` },
  { name: "Actions", silent: true, right: true, of: (/** @type {any} */ each) => html`<${Action} text="Revoke" danger needs="viewer" method="DELETE" path=${`/tokens/${each.id}`} what=${`Revoke ${whose(each.user, `token ${each.name || each.id}`)}?`} done="The token is useless now" after=${showReview}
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
  return html`<${List} resource=${useResource("/tokens", "state")} columns=${TOKENS} name="tokens" empty=${empty} /><${Review} />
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
