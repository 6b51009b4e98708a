// The top of the start page: the person's own workspaces, jobs and other work.
import { html } from "../vendor/preact.js";
import { JOBS } from "../pages/queue.js";
import { ScoredJobs } from "../pages/results/scores.js";
import { WORKSPACES } from "../pages/workspaces.js";
import { count } from "./fmt.js";
import { useResource } from "./live.js";
import { Empty, Loaded, State } from "./page.js";
import { refusal } from "./session.js";
import { Table } from "./table.js";

/** Running jobs come first, then waiting ones, and then those that ended last. */
const JOBS_SHOWN = 5;
const OWN_JOBS = JOBS.filter((column) => column.name !== "Owner");
const OTHER_WORK = "/work?mine=1&kind=model,app,sandbox,shell&limit=20";

/** @type {import("./table.js").Column<api.WorkInfo>[]} */
const OTHERS = [
  { name: "Name", of: (work) => html`<a href=${work.page || null}>${work.name || work.id}</a>` },
  { name: "Kind", of: (work) => work.kind },
  { name: "State", of: (work) => html`<${State} state=${work.state} />` },
  { name: "Why", grow: true, below: true, of: (work) => work.reason },
];

export function MyWork() {
  const jobs = useResource(`/jobs?mine=1&all=1&limit=${JOBS_SHOWN}`, "state", "metrics");
  /** @type {api.WorkspaceInfo[]} */
  const workspaces =
    useResource(refusal("user") ? null : "/workspaces", "state", "metrics").data?.items ?? [];
  /** @type {api.WorkInfo[]} */
  const others = useResource(OTHER_WORK, "metrics").data?.items ?? [];
  /** @param {api.JobList} list */
  const draw = ({ items, total }) => {
    if (!items.length && !workspaces.length && !others.length) {
      return html`<${Empty} title="You have no work here yet">
        <a href="/welcome">Make a workspace and a first job.</a>
      <//>`;
    }
    return html`
      ${
        workspaces.length > 0 &&
        html`<h2>Workspaces</h2>
        <${Table} rows=${workspaces} columns=${WORKSPACES} name="workspaces" />`
      }
      ${
        items.length > 0 &&
        html`<h2>Jobs</h2>
        <div class="queue"><${ScoredJobs} rows=${items} columns=${OWN_JOBS} name="mine" /></div>`
      }
      ${
        total > items.length &&
        html`<p><a href="/queue?mine=1&all=1">All my ${count(total, "job")}</a></p>`
      }
      ${
        others.length > 0 &&
        html`<h2>Other work</h2>
        <${Table} rows=${others} columns=${OTHERS} name="others" />`
      }`;
  };
  return html`<${Loaded} of=${jobs}>${draw}<//>`;
}
