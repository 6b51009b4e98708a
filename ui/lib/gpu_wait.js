// Shows above JupyterLab and VS Code why a kernel or a command of the workspace waits for a GPU,
// and its place in the queue.
// Those tools only see a program that has not answered yet.
const ASK_EVERY_MS = 3_000;
const banner = document.createElement("div");
banner.setAttribute("role", "status");
Object.assign(banner.style, {
  position: "fixed",
  bottom: "32px",
  left: "50%",
  transform: "translateX(-50%)",
  zIndex: "100000",
  padding: "8px 14px",
  borderRadius: "6px",
  background: "#fff3cd",
  color: "#332701",
  font: "14px sans-serif",
  whiteSpace: "pre-line",
  pointerEvents: "none",
});

async function update() {
  const answer = await fetch("/api/v1/workspace", {
    signal: AbortSignal.timeout(10 * ASK_EVERY_MS),
  });
  /** @type {string[]} */
  const waits = (await answer.json()).gpu_waits ?? [];
  const text = waits.map((each) => `Waiting for a GPU, ${each}`).join("\n");
  if (text !== banner.textContent) banner.textContent = text;
  if (!text) banner.remove();
  else if (!banner.isConnected) document.body.append(banner);
}

async function watch() {
  if (!document.hidden) await update().catch(() => banner.remove());
  setTimeout(watch, ASK_EVERY_MS);
}

// A terminal shows the same lines by itself.
if (/^\/(jupyter|code)\//.test(location.pathname)) setTimeout(watch, ASK_EVERY_MS);
