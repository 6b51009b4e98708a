// Runs one command after the other in a sandbox, and shows what each writes while it runs.
import { html, signal, useState } from "../vendor/preact.js";
import { APIError, asAPIError, change, newKey, problemOf, request, toastError } from "./api.js";
import { plain } from "./logview.js";

const OUTPUT_MAX = 200_000;
const COMMANDS_MAX = 50;
const SIGTERM = 15;
/** A signal reaches only this shell, which leads no process group, so it ends its tree itself. */
const SHELL = [
  "exec 2>&1",
  "end() { kill -STOP $1; for file in /proc/[0-9]*/stat; do read -r line <$file &&",
  '  set -- $1 ${line##*) } && [ "$3" = $1 ] && end ${line%% *}; done; kill -KILL $1; }',
  "trap 'end $! 2>/dev/null' TERM",
  '/bin/sh -c "$0" & wait $!',
].join("\n");

/**
 * @typedef {{command: string, output: string, end: string, path: string, isRunning: boolean}} Run
 */

/** The latest commands of each sandbox. They go on while other pages are open in this tab. */
const runsOf = signal(/** @type {Record<string, Run[]>} */ ({}));
const redraw = () => void (runsOf.value = { ...runsOf.value });

// Once the tab is closed or loaded again, nothing shows such a command, or can stop it.
addEventListener("beforeunload", (event) => {
  if (Object.values(runsOf.value).some((runs) => runs.at(-1)?.isRunning)) event.preventDefault();
});

/** @param {string} id @param {Run} run */
async function follow(id, run) {
  const wanted = { id: `pr-${newKey()}`, args: ["/bin/sh", "-c", SHELL, run.command] };
  const process = await change("POST", `/sandboxes/${id}/processes`, wanted);
  run.path = `/sandboxes/${id}/processes/${process.id}`;
  redraw();
  const response = await fetch(`/api/v1${run.path}/stdout`);
  if (!response.ok || !response.body) throw new APIError(await problemOf(response));
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    run.output = (run.output + read.value).slice(-OUTPUT_MAX);
    redraw();
  }
  const { returncode } = await request("GET", `${run.path}?wait_s=5`);
  return returncode ? `status ${returncode}` : "";
}

/** @param {Run} run */
const drawRun = ({ command, output, end }) => html`<pre class="text">
  <strong>$ ${command}</strong>${`\n${output.split("\n").map(plain).join("\n")}`}
  ${end && html`<small>${end}</small>`}</pre>`;

/** @param {{id: string}} props */
export function Commands({ id }) {
  const [typed, setTyped] = useState("");
  const runs = runsOf.value[id] ?? [];
  const running = runs.find((run) => run.isRunning);

  /** @param {Event} event */
  async function submit(event) {
    event.preventDefault();
    if (running) return;
    const run = { command: typed, output: "", end: "", path: "", isRunning: true };
    setTyped("");
    runsOf.value = { ...runsOf.value, [id]: [...runs, run].slice(-COMMANDS_MAX) };
    run.end = await follow(id, run).catch((error) => asAPIError(error).message);
    run.isRunning = false;
    redraw();
  }
  const stop = () => change("POST", `${running?.path}/signal/${SIGTERM}`).catch(toastError);
  /** @param {{target: HTMLInputElement}} event */
  const onInput = ({ target }) => setTyped(target.value);
  return html`<section class="commands">
    ${runs.map(drawRun)}
    <form class="toolbar" onSubmit=${submit}>
      <input class="mono wide" aria-label="Command" placeholder="Command for the shell" required
        value=${typed} onInput=${onInput} />
      <button class="primary" disabled=${!!running}>${running ? "Running" : "Run"}</button>
      ${running?.path && html`<button type="button" onClick=${stop}>Stop the command</button>`}
    </form>
  </section>`;
}
