// The frame that all pages share: title, actions, the hostctl command that shows the same, and what is
// drawn while data is missing, late or refused.
import { computed, html, signal, useEffect, useMemo, useRef, useState } from "../vendor/preact.js";
import { Hint } from "./hint.js";
import { ago, duration, moment } from "./fmt.js";
import { lost } from "./live.js";
import { toast } from "./toast.js";

/** @typedef {import("./live.js").Shown} Shown */

/**
 * @param {{title: any, badge?: any, crumbs?: [string, string][], command?: string, actions?: any, children?: any}} props
 *   crumbs: text and address of the pages above; command: what gives the same on a command line
 */
export function Page({ title, badge, crumbs = [], command, actions, children }) {
  useEffect(() => {
    if (typeof title === "string") document.title = `${title} · hostd`;
  }, [title]);
  return html`<main id="page" class=${lost.value ? "stale" : ""} tabindex="-1">
    <header class="page-head">
      <div>
        ${crumbs.length ? html`<nav class="crumbs" aria-label="Above">${crumbs.map(([text, to]) => html`<a href=${to}>${text}</a>`)}</nav>` : null}
        <h1>${title} ${badge}</h1>
      </div>
      <div class="actions">${actions}</div>
    </header>
    ${children}
    ${command ? html`<${AsCommand} command=${command} />` : null}
  </main>`;
}

/** @param {{command: string}} props */
function AsCommand({ command }) {
  const copy = () => navigator.clipboard.writeText(command).then(() => toast("Copied"));
  return html`<footer class="as-command">
    <span class="muted">The same as</span> <code>${command}</code>
    <button class="quiet" onClick=${copy} aria-label=${`Copy ${command}`}>Copy</button>
  </footer>`;
}

/**
 * Draws what a resource holds. Stale data stays, with its age; without any, the error or a quiet wait.
 * @param {{of: Shown, children: (data: any) => any}} props
 */
export function Loaded({ of, children }) {
  if (of.data === undefined) return of.error ? html`<${Failure} error=${of.error} />` : html`<div class="waiting" role="status" aria-label="Loading"></div>`;
  return html`${of.error && !lost.value ? html`<p class="banner warn" role="status">This was true ${ago(of.at * 1000)}: ${of.error.message}.</p>` : null}${children(of.data)}`;
}

/** @param {{error: any}} props */
export const Failure = ({ error }) => html`<div class="failure" role="alert">
  <strong>${error.message}</strong>
  <p><${Hint} hint=${error.hint} code=${error.code} status=${error.status} /></p>
</div>`;

/** Says why there is nothing, and how to change that. @param {{title: string, children?: any, command?: string}} props */
export const Empty = ({ title, children, command }) => html`<div class="empty">
  <h2>${title}</h2>
  ${children ? html`<p>${children}</p>` : null}
  ${command ? html`<pre tabindex="0"><code>${command}</code></pre>` : null}
</div>`;

/** One clock for all times that are shown. */
const clock = signal(0);
setInterval(() => clock.value++, 5_000);

/** A time that stays true while it is looked at. @param {{at: number | null | undefined}} props microseconds since the epoch */
export function Ago({ at }) {
  // A signal in the text changes the text alone.
  const text = useMemo(() => computed(() => (clock.value, ago(at ?? 0))), [at]);
  return at ? html`<time title=${moment(at)}>${text}</time>` : "–";
}

/** A time to come. @param {{at: number | null | undefined}} props microseconds since the epoch */
export function Until({ at }) {
  const left = (/** @type {number} */ us) => (us / 1e3 > Date.now() ? `in ${duration(Math.ceil(us / 1e6 - Date.now() / 1e3) * 1e6)}` : "now");
  const text = useMemo(() => computed(() => (clock.value, left(at ?? 0))), [at]);
  return at ? html`<time title=${moment(at)}>${text}</time>` : "–";
}

/** How much of something is used, as a bar. @param {{share: number, calm?: boolean}} props share: 0 to 1; calm: much is no danger */
export const Meter = ({ share, calm }) => html`<span class="meter" aria-hidden="true"><span style=${{ width: `${Math.min(100, share * 100)}%`, background: share > 0.9 && !calm ? "var(--bad)" : null }}></span></span>`;

const SHAPES = /** @type {Record<string, [string, string]>} */ ({
  // state: what it means, a shape that tells without colour
  open: ["good", "●"], running: ["good", "●"], busy: ["good", "●"], deployed: ["good", "●"], ready: ["good", "●"], live: ["good", "●"], active: ["good", "●"], on: ["good", "●"],
  leader: ["good", "★"], voter: ["good", "●"], learner: ["calm", "○"], disabled: ["bad", "✕"], ok: ["good", "✓"], done: ["good", "✓"], "to do": ["calm", "○"], warn: ["wait", "!"], fail: ["bad", "✕"], info: ["calm", "i"],
  idle: ["calm", "○"], cold: ["calm", "○"], asleep: ["calm", "○"], scheduled: ["calm", "◷"], succeeded: ["calm", "✓"], completed: ["calm", "✓"], cached: ["calm", "✓"],
  queued: ["wait", "◔"], pulling: ["wait", "◔"], creating: ["wait", "◔"], starting: ["wait", "◔"], warming: ["wait", "◔"], building: ["wait", "◔"],
  joining: ["wait", "◔"], stopping: ["wait", "◔"], draining: ["wait", "◔"], leaving: ["wait", "◔"], cordoned: ["wait", "◑"], paused: ["wait", "◑"], held: ["wait", "◑"], stalled: ["wait", "!"], unwell: ["wait", "!"], preempted: ["wait", "◑"], interrupted: ["wait", "◑"],
  failed: ["bad", "✕"], failing: ["bad", "✕"], error: ["bad", "✕"], unreachable: ["bad", "✕"], "timed-out": ["bad", "✕"], lost: ["bad", "✕"], "out-of-memory": ["bad", "✕"],
  waiting: ["wait", "◔"], late: ["bad", "!"], skipped: ["wait", "○"], missed: ["bad", "○"],
  wanted: ["wait", "◔"], launched: ["wait", "◔"], booting: ["wait", "◔"], terminating: ["wait", "◔"], removing: ["wait", "◔"], "budget used up": ["bad", "✕"],
});

/** A state as colour, shape and word. @param {{state: string}} props */
export function State({ state }) {
  const [tone, shape] = SHAPES[state] ?? ["calm", "■"];
  return html`<span class=${`state ${tone}`}><span aria-hidden="true">${shape}</span> ${state}</span>`;
}

const revealed = signal({ title: "", text: "" });

/** Show something once, to be copied. It outlasts the row or page that has asked for it. @param {string} title @param {string} text */
export const reveal = (title, text) => void (revealed.value = { title, text });

export function Revealed() {
  const { title, text } = revealed.value;
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useEffect(() => void dialog.current?.showModal(), [text]);
  const copy = () => navigator.clipboard.writeText(text).then(() => toast("Copied"));
  return text ? html`<dialog ref=${dialog} class="once" onClose=${() => reveal("", "")} aria-label=${title}><h2>${title}</h2><pre class="text">${text}</pre>
    <menu><button class="quiet" onClick=${copy}>Copy</button><button class="primary" onClick=${() => dialog.current?.close()}>Done</button></menu></dialog>` : null;
}

/**
 * What is drawn while it is in sight, or nearly; else what was drawn last. Large clusters have more than anybody sees.
 * @param {{current: Element | null}} place what it is drawn in @param {() => any} draw
 * @param {number} [margin] pixels around what is seen
 */
export function useSight(place, draw, margin = 400) {
  const [isSeen, setSeen] = useState(true);
  const last = useRef(/** @type {any} */ (null));
  useEffect(() => {
    const watch = new IntersectionObserver((changes) => setSeen(/** @type {any} */ (changes.at(-1)).isIntersecting), { rootMargin: `${margin}px` });
    if (place.current) watch.observe(place.current);
    return () => watch.disconnect();
  }, []);
  return isSeen || !last.current ? (last.current = draw()) : last.current;
}

/** Names and figures beside each other. @param {{rows: [string, any][]}} props */
export const Facts = ({ rows }) => html`<dl class="facts">
  ${rows.filter(([, value]) => value != null && value !== "").map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}
</dl>`;

/**
 * Tabs whose choice is in the address.
 * @param {{tabs: [string, string][], chosen: string, choose: (id: string) => void}} props
 */
export const Tabs = ({ tabs, chosen, choose }) => html`<div class="tabs" role="tablist">
  ${tabs.map(([id, text]) => html`<button key=${id} role="tab" aria-selected=${id === chosen} onClick=${() => choose(id)}>${text}</button>`)}
</div>`;
