// Why a running job is slow or hangs, and on request its Python stacks.
import { html, useState } from "../vendor/preact.js";
import { lacks } from "./access.js";
import { APIError, request } from "./api.js";
import { useResource } from "./live.js";
import { Loaded } from "./page.js";
import { refusal } from "./session.js";

const STACKS_TIMEOUT_MS = 90_000;
const CONTAINERS_SHOWN = 16;
/** The page has these lines of an explanation in other places. */
const SHOWN_ELSEWHERE = /^(progress: |hint: hostctl explain --stacks )/;

/** @param {{job: api.JobDetails}} props */
export function Diagnosis({ job }) {
  const shown = useResource(`/explain/${job.id}`, "metrics");
  const running = job.attempts.filter((each) => each.outcome === "running");
  const refused = lacks(job, "own") || refusal("user");
  /** @param {api.Explanation} explanation */
  const draw = ({ lines }) => html`<ul class="whole">
    ${lines.filter((line) => !SHOWN_ELSEWHERE.test(line)).map((line) => html`<li>${line}</li>`)}
  </ul>`;
  return html`<${Loaded} of=${shown}>${draw}<//>
    ${
      refused
        ? html`<p class="muted">Reading its Python stacks: ${refused}.</p>`
        : running
            .slice(0, CONTAINERS_SHOWN)
            .map((each) => html`<${Stacks} key=${each.container_id} attempt=${each} />`)
    }
    ${
      running.length > CONTAINERS_SHOWN &&
      html`<p class="muted">The page of each task has its stacks.</p>`
    }`;
}

/** @param {{attempt: api.JobAttemptInfo}} props */
function Stacks({ attempt }) {
  const [text, setText] = useState("");
  const [isReading, setReading] = useState(false);
  const read = async () => {
    setReading(true);
    try {
      const path = `/containers/${attempt.container_id}/stacks`;
      setText(textOf(await request("GET", path, undefined, { timeoutMs: STACKS_TIMEOUT_MS })));
    } catch (error) {
      if (!(error instanceof APIError)) throw error;
      setText(`The stacks cannot be read: ${error.message}`);
    } finally {
      setReading(false);
    }
  };
  const rank = attempt.rank == null ? "" : ` of rank ${attempt.rank}`;
  const task = attempt.index == null ? "" : ` of task ${attempt.index}`;
  return html`<p>
      <button disabled=${isReading} onClick=${read}>Read the Python stacks${rank}${task}</button>
    </p>
    ${text && html`<pre class="text whole" role="status">${text}</pre>`}`;
}

/** @param {api.ContainerStacks} stacks */
function textOf({ processes, notes }) {
  const lines = processes.length ? ["The innermost call comes first."] : [];
  for (const process of processes) {
    lines.push("", `process ${process.pid}: ${process.command}`);
    if (process.problem) lines.push(`  ${process.problem}`);
    for (const thread of process.threads) {
      lines.push(`  thread ${thread.name}`, ...thread.frames.map((frame) => `    ${frame}`));
    }
  }
  return [...lines, ...notes.map((note) => `Note: ${note}`)].join("\n");
}
