// What stays above the page until it is dealt with: credentials that expire soon, people who wait
// for approval, and what the host has said about the person's last change.
import { html, signal } from "../vendor/preact.js";
import { sentence } from "./fmt.js";
import { lost, useResource } from "./live.js";

const notes = signal(/** @type {string[]} */ ([]));

/** Show the notes of a reply, in place of earlier ones. @param {string[]} texts */
export function showNotes(texts) {
  if (texts.length) notes.value = texts;
}

export function Notes() {
  if (!notes.value.length) return null;
  return html`<section class="notes" role="status" aria-label="Notes on your last change">
    <ul>${notes.value.map((note) => html`<li>${note}</li>`)}</ul>
    <button onClick=${() => (notes.value = [])}>Dismiss</button>
  </section>`;
}

export function Notices() {
  /** @type {api.Notice[]} */
  const notices = useResource("/session/notices", "state").data?.items ?? [];
  if (lost.value || !notices.length) return null;
  const approve = html`<a href="/admin">Approve or reject them.</a>`;
  /** @param {api.Notice} notice */
  const draw = ({ id, text, hint }) => html`<div key=${id}>
    <strong>${sentence(text)}</strong> ${id === "waiting" ? approve : `Hint: ${hint}.`}
  </div>`;
  return html`<div class="lost" role="status">${notices.map(draw)}</div>`;
}
