// Tells the host when a person works in this tab of a workspace, so that the workspace does not
// stop as idle.
// The host adds this file to the pages of JupyterLab and VS Code. A tab that is merely open reports
// nothing.
import "./gpu_wait.js";

const REPORT_EVERY_MS = 5_000;
let reportedAt = -Infinity;

/** @param {Event} event */
function report(event) {
  if (!event.isTrusted || performance.now() - reportedAt < REPORT_EVERY_MS) return;
  reportedAt = performance.now();
  fetch("/api/v1/in-use", { method: "POST" }).catch(() => {});
}

for (const name of ["keydown", "pointerdown", "wheel"])
  addEventListener(name, report, { capture: true, passive: true });
