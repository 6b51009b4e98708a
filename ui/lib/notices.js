// Warns a person of their credentials that expire soon, and tells admins that people wait for approval.
import { html } from "../vendor/preact.js";
import { lost, useResource } from "./live.js";

export function Notices() {
  const notices = useResource("/session/notices", "state").data?.items ?? [];
  if (lost.value || !notices.length) return null;
  return html`<div class="lost" role="status">${notices.map((/** @type {any} */ { id, text, hint }) => html`<div key=${id}>
    <strong>${text[0].toUpperCase() + text.slice(1)}.</strong> ${id === "waiting" ? html`<a href="/admin">Approve or reject them.</a>` : `Hint: ${hint}.`}
  </div>`)}</div>`;
}
