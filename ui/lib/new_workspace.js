// The form for a new workspace: it builds the default image if necessary, creates the workspace and starts it.
import { html, useState } from "../vendor/preact.js";
import { Action } from "./action.js";
import { APIError, problemOf, request } from "./api.js";
import { useAttachments } from "./attachments.js";
import { commandLine } from "./fmt.js";
import { useResource } from "./live.js";
import { toast } from "./toast.js";
import { WAIT_MS } from "./workspace_tools.js";

export const PLAIN_DEBIAN = { steps: [{ op: "from", image: "debian_slim" }] };

/** The same recipe as that of `hostctl workspace create`, so that both get one image. A test compares them. */
const PACKAGES = "ca-certificates curl git iputils-ping less man-db nano openssh-client procps rsync sudo tmux vim-tiny bash coreutils findutils git-man grep sed tar";
export const DEFAULT_RECIPE = {
  steps: [
    { op: "from", image: "debian_slim" },
    { op: "run", command: `echo 'path-include=/usr/share/man/*' > /etc/dpkg/dpkg.cfg.d/95man && apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends --reinstall ${PACKAGES} && rm -rf /var/lib/apt/lists/*` },
  ],
};

/** Build the default image for the hosts that can take some work, and return its id. @param {object} work */
export async function defaultImage(recipe = DEFAULT_RECIPE, work = { kind: "workspace" }) {
  const body = JSON.stringify({ recipe, work });
  const answer = await fetch("/api/v1/builds", { method: "POST", headers: { "Content-Type": "application/json" }, body, signal: AbortSignal.timeout(WAIT_MS) });
  if (!answer.ok) throw new APIError(await problemOf(answer));
  const last = JSON.parse((await answer.text()).trim().split("\n").at(-1) || "{}");
  if (last.kind === "done") return last.image_id;
  throw new APIError(last.problem ?? { code: "unexpected", detail: "the build of the image broke off", hint: "try again", status: 0 });
}

export function NewWorkspace() {
  const attached = useAttachments();
  const images = (useResource("/images", "state").data?.items ?? []).filter((/** @type {any} */ each) => each.names.length);
  const [form, setForm] = useState({ name: "", image: "", cpu: "", memory: "" });
  const [isBuilding, setBuilding] = useState(false);
  const [isForJobs, setForJobs] = useState(true);
  const field = (/** @type {keyof typeof form} */ key) => ({ value: form[key], onInput: (/** @type {any} */ e) => setForm({ ...form, [key]: e.target.value }) });
  const create = async () => {
    setBuilding(!form.image);
    const chosen = images.find((/** @type {any} */ each) => each.names[0] === form.image);
    const image_id = chosen?.id ?? (await defaultImage().finally(() => setBuilding(false)));
    const made = await request("POST", "/workspaces", { name: form.name, image_id, cpu: Number(form.cpu) || null, memory_mib: Math.round(Number(form.memory) * 1024) || null, use_for_jobs: isForJobs, ...attached.wanted });
    // The list shows what the start waits for.
    request("POST", `/workspaces/${made.id}/start`, undefined, WAIT_MS).catch((error) => toast(error.message, { hint: error.hint, tone: "bad" }));
  };
  const options = [form.image && `--image ${form.image}`, form.cpu && `--cpu ${form.cpu}`, form.memory && `--memory ${form.memory}G`, isForJobs && "--use-for-jobs"];
  options.push(commandLine(attached.words));
  return html`<${Action} text="New workspace" what="New workspace" run=${create} command=${["hostctl workspace create", form.name || "NAME", ...options].filter(Boolean).join(" ")}
    consequence="It holds no GPU until a command or a notebook borrows one. The command line has more options, such as host directories.">
    <label>Name <input required maxlength="40" pattern="[a-z0-9]([a-z0-9\\-]*[a-z0-9])?" title="Small letters, digits and inner hyphens" ...${field("name")} /></label>
    <label>Image <select ...${field("image")}>
      <option value="">Debian with Python and developer tools</option>
      ${images.map((/** @type {any} */ each) => html`<option value=${each.names[0]}>${each.names[0]}</option>`)}
    </select></label>
    <label>Cores <input type="number" min="0.1" max="1024" step="any" placeholder="the lab's default" ...${field("cpu")} /></label>
    <label>Memory in GiB <input type="number" min="0.1" max="16384" step="any" placeholder="the lab's default" ...${field("memory")} /></label>
    ${attached.fields}
    <label class="check"><input type="checkbox" checked=${isForJobs} onChange=${() => setForJobs(!isForJobs)} /> Jobs that are submitted in it get its packages and files</label>
    ${isBuilding ? html`<p role="status">Building the image. The first time in a lab, this takes about a minute.</p>` : null}
  <//>`;
}
