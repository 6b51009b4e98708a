// The page of a workspace's own site (hostd/api/gateway/workspace_gate.py). It signs the browser
// in, starts the workspace
// and a tool's server when they do not run, and shows the terminal.
import { html, render } from "./vendor/preact.js";
import { APIError, problemOf, request } from "./lib/api.js";
import "./lib/in_use.js";
import { plain } from "./lib/logview.js";
import { Failure } from "./lib/page.js";
import { Terminal } from "./lib/terminal.js";
import { ALL_TOOLS, LASTING_SHELL, TOOLS, WAIT_MS } from "./lib/workspace_tools.js";

const ASK_EVERY_MS = 700;
const LINES_SHOWN = 14;
/** A server that listens and yet fails to answer must not make the page reload for ever. */
const RELOAD_GAP_MS = 3_000;

/** @param {string} title @param {unknown} content */
function show(title, content) {
  document.title = title;
  render(
    html`<main id="page" class="workspace-site"><h1>${title}</h1>${content}</main>`,
    document.body,
  );
}

/** @param {string} log */
const lines = (log) =>
  log.trim() &&
  html`<pre class="text">${log.trim().split("\n").slice(-LINES_SHOWN).map(plain).join("\n")}</pre>`;

/**
 * Exchange the code of a link for the cookie. A used link still leads a browser in that has the
 * cookie.
 */
async function enter() {
  const code = location.hash.slice(1);
  const tool = ALL_TOOLS.find(([id]) => id === new URLSearchParams(location.search).get("tool"));
  const answer = await fetch("/api/v1/session", {
    method: "POST",
    headers: { "Hostd-Link": code },
  });
  if (!answer.ok && !(await fetch("/api/v1/workspace")).ok)
    throw new APIError(await problemOf(answer));
  location.replace(tool ? `/${tool[0]}/` : "/");
}

/**
 * Wait for a tool's server, and then load the tool in place of this page.
 * @param {string} id
 * @param {string} name
 */
async function startServer(id, name) {
  for (let isFirst = true; ; isFirst = false) {
    const { state, log } = await request("POST", `/tools/${id}`);
    if (state === "failed")
      throw Object.assign(new Error(`${name} did not start`), {
        hint: `Its whole log is /tmp/hostd-${id}.log in the workspace.`,
        log,
      });
    if (state === "ready") {
      if (isFirst && Date.now() - Number(sessionStorage.reloadedAt) < RELOAD_GAP_MS)
        throw new Error(`${name} runs, but does not answer`);
      sessionStorage.reloadedAt = Date.now();
      return location.reload();
    }
    show(
      `Starting ${name}`,
      html`<p role="status">This goes on if you close the tab.</p>${lines(log)}`,
    );
    await new Promise((resolve) => setTimeout(resolve, ASK_EVERY_MS));
  }
}

async function start() {
  if (location.pathname === "/enter") return enter();
  const workspace = await request("GET", "/workspace");
  const tool = ALL_TOOLS.find(([id]) => id === location.pathname.split("/")[1]);
  if (!tool) {
    return show(
      `Workspace ${workspace.name}`,
      html`<div class="tiles">
      ${TOOLS.map(([id, name, purpose]) => html`<a class="tile" href=${`/${id}/`} target="_blank"><strong>${name}</strong><span>${purpose}</span></a>`)}
    </div>`,
    );
  }
  if (workspace.state !== "running") {
    show(`Starting workspace ${workspace.name}`, html`<p role="status">${workspace.reason}</p>`);
    await request("POST", "/start", undefined, { timeoutMs: WAIT_MS });
  }
  if (tool[0] !== "terminal") return startServer(tool[0], tool[1]);
  document.title = `Terminal · ${workspace.name}`;
  render(
    html`<main id="page" class="workspace-terminal"><h1 class="unseen">Terminal</h1><${Terminal} path="/terminal" request=${LASTING_SHELL} /></main>`,
    document.body,
  );
}

start().catch((error) =>
  show(
    "The workspace cannot be opened",
    html`<${Failure} error=${error} />${lines(error.log ?? "")}
  <button onClick=${() => location.reload()}>Try again</button>`,
  ),
);
