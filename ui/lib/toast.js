// Short news at the edge of the window.
import { html, signal } from "../vendor/preact.js";
import { Hint } from "./hint.js";

const toasts = signal(/** @type {{id: number, text: string, hint: string, tone: string}[]} */ ([]));
let last = 0;

/** @param {string} text @param {{hint?: string, tone?: "good" | "bad"}} [options] */
export function toast(text, { hint = "", tone = "good" } = {}) {
  const id = ++last;
  toasts.value = [...toasts.value, { id, text, hint, tone }].slice(-4);
  setTimeout(() => (toasts.value = toasts.value.filter((each) => each.id !== id)), tone === "bad" ? 12_000 : 4_000);
}

export const Toasts = () => html`<div class="toasts" role="status" aria-live="polite">
  ${toasts.value.map((each) => html`<div key=${each.id} class=${`toast ${each.tone}`}>${each.text}${each.hint ? html`<small><${Hint} hint=${each.hint} /></small>` : null}</div>`)}
</div>`;
