// First steps, for a new member and for the admin of a new lab. Each step ticks itself when it is
// done, wherever that has happened.
import { html } from "../vendor/preact.js";
import { useResource } from "../lib/live.js";
import { NewJob } from "../lib/new_job.js";
import { NewWorkspace } from "../lib/new_workspace.js";
import { Loaded, Page, State } from "../lib/page.js";
import { refusal, who } from "../lib/session.js";

/**
 * @param {object} props
 * @param {string} props.title
 * @param {boolean} [props.isDone] It is left out if the page cannot know.
 * @param {string} props.code
 * @param {unknown} [props.action] A button or link that does the step in the browser.
 * @param {unknown} props.children
 */
const Step = ({ title, isDone, code, action, children }) => html`<li class="panel">
  <header>
    <strong>${title}</strong>
    ${isDone !== undefined && html`<${State} state=${isDone ? "done" : "to do"} />`}
  </header>
  <div>
    <p class="muted">${children}</p>
    ${action && html`<div class="actions">${action}</div>`}
  </div>
  <pre class="text">${code}</pre>
</li>`;

/** @param {{job?: api.JobInfo}} props */
function OwnSteps({ job }) {
  /** @type {api.WorkspaceInfo | undefined} */
  const workspace = useResource("/workspaces", "state").data?.items[0];
  /** @type {api.TokenInfo[]} */
  const tokens = useResource("/tokens", "state").data?.items ?? [];
  const toWorkspace =
    workspace &&
    html`<a href=${`/workspaces/${workspace.id}?tab=terminal`}>Open ${workspace.name}</a>`;
  const toJob = job && html`<a href=${`/jobs/${job.id}`}>Open ${job.name}</a>`;
  return html`<ol class="first">
    <${Step} title="Make a workspace" isDone=${!!workspace} code="hostctl workspace create dev"
      action=${html`<${NewWorkspace} />${toWorkspace}`}>
      It is your own container, with a terminal, JupyterLab and VS Code. Your files stay in it.
    <//>
    <${Step} title="Run a job" isDone=${!!job} code="hostctl submit --gpus 1 python train.py"
      action=${html`<${NewJob} />${toJob}`}>
      A job waits for its turn in the queue. Its log and the files that it writes are kept.
    <//>
    <${Step} title="Work from your laptop" code="hostctl status"
      isDone=${tokens.some((token) => token.user === who.value?.name)}
      action=${html`<a href="/admin?tab=tokens">Tokens</a>`}>
      Your invitation, or a new token, comes with the line that installs the client and logs in.
    <//>
  </ol>`;
}

function LabSteps() {
  /** @type {api.HostInfo[]} */
  const hosts = useResource("/hosts", "state", "metrics").data?.items ?? [];
  /** @type {api.UserInfo[]} */
  const users = useResource("/users", "state").data?.items ?? [];
  /** @type {api.BackupStatus | undefined} */
  const backups = useResource("/backups", "state").data;
  return html`<h2>Set up the lab</h2><ol class="first">
    <${Step} title="Add hosts" code="hostctl host token"
      isDone=${hosts.filter((host) => host.role === "member").length >= 3}
      action=${html`<a href="/hosts">Hosts</a>`}>
      With three hosts or more, the lab keeps working when one of them fails.
    <//>
    <${Step} title="Test the lab" code="hostctl doctor --lab">
      Ordinary jobs try the GPUs, the disks and the links, and say how to fix what fails.
    <//>
    <${Step} title="Invite people" code="hostctl user invite alice bob"
      isDone=${users.some((user) => user.name !== who.value?.name)}
      action=${html`<a href="/admin?tab=invitations">Invitations</a>`}>
      Each person gets a link that signs their browser in and sets up their laptop.
    <//>
    <${Step} title="Plan backups" code="hostctl backup set /mnt/backup/hostd"
      isDone=${!!backups?.plan} action=${html`<a href="/admin?tab=storage">Storage</a>`}>
      The lab then makes a full backup every day.
    <//>
  </ol>`;
}

export default function Welcome() {
  const jobs = useResource("/jobs?mine=1&all=1&limit=1", "state");
  /** @param {api.JobList} list */
  const draw = (list) => html`<${OwnSteps} job=${list.items[0]} />`;
  return html`<${Page} title="First steps" command="hostctl status">
    <${Loaded} of=${jobs}>${draw}<//>
    ${!refusal("admin") && html`<${LabSteps} />`}
  <//>`;
}
