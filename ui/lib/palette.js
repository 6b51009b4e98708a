// Search and jump: pages, what the open page can do, and everything that has a name or id.
import { html, signal, useEffect, useRef, useState } from "../vendor/preact.js";
import { request } from "./api.js";
import { go, pageOf } from "./router.js";

/** Whether it is open. */
export const palette = signal(false);

const SHOWN_MAX = 16;

/** @typedef {{text: string, kind: string, to: string, press?: HTMLElement}} Target press: a button of the page */

/** The buttons of the open page. @returns {Target[]} */
const actions = () => [...document.querySelectorAll(".page-head .actions button:not(:disabled)")].map((button) => ({ text: button.textContent ?? "", kind: "on this page", to: "", press: /** @type {HTMLElement} */ (button) }));

/** @returns {Promise<Target[]>} */
async function targets() {
  const lists = await Promise.all(["/jobs?all=1&limit=200", "/apps?jobs=0", "/containers", "/images", "/calls?limit=200", "/sandboxes", "/objects?kind=volume", "/hosts"].map((path) => request("GET", path).then((reply) => reply.items, () => [])));
  const [jobs, apps, containers, images, calls, sandboxes, volumes, hosts] = lists;
  const ofJobs = new Set(jobs.map((/** @type {any} */ each) => each.id));
  return [
    ...jobs.map((/** @type {any} */ each) => ({ text: `${each.name}  ${each.owner}  ${each.id}`, kind: "job", to: `/jobs/${each.id}` })),
    ...apps.map((/** @type {any} */ each) => ({ text: `${each.name}  ${each.id}`, kind: "app", to: `/apps/${each.id}` })),
    ...apps.flatMap((/** @type {any} */ app) => (app.state === "stopped" ? [] : app.functions.map((/** @type {any} */ each) => ({ text: `${app.name}.${each.name}`, kind: "function", to: `/apps/${app.id}/${each.name}` })))),
    ...hosts.map((/** @type {any} */ each) => ({ text: `${each.name}  ${each.id}`, kind: "host", to: `/hosts/${each.id}` })),
    ...volumes.map((/** @type {any} */ each) => ({ text: `${each.name}  ${each.id}`, kind: "volume", to: `/volumes/${each.id}` })),
    ...sandboxes.map((/** @type {any} */ each) => ({ text: `${each.name ?? ""}  ${each.id}`, kind: "sandbox", to: `/sandboxes/${each.id}` })),
    ...containers.map((/** @type {any} */ each) => ({ text: `${each.app}.${each.function}  ${each.id}`, kind: "container", to: `/containers/${each.id}` })),
    ...images.map((/** @type {any} */ each) => ({ text: `${each.names.join(", ") || each.title}  ${each.id}`, kind: "image", to: `/images/${each.id}` })),
    ...calls.filter((/** @type {any} */ each) => !ofJobs.has(each.id)).map((/** @type {any} */ each) => ({ text: `${each.function}  ${each.id}`, kind: "call", to: `/calls/${each.id}` })),
  ];
}

/** @param {{places: [string, string, string][]}} props */
export function Palette({ places }) {
  return palette.value ? html`<${Search} places=${places} />` : null;
}

/** @param {{places: [string, string, string][]}} props */
function Search({ places }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [all, setAll] = useState(() => [...actions(), ...places.map(([text, to, key]) => /** @type {Target} */ ({ text, kind: `g ${key}`, to }))]);
  const [typed, setTyped] = useState("");
  const [at, setAt] = useState(0);
  useEffect(() => {
    dialog.current?.showModal();
    targets().then((found) => setAll((before) => [...before, ...found]));
  }, []);
  const words = typed.toLowerCase().split(/\s+/).filter(Boolean);
  const known = all.filter((each) => words.every((word) => `${each.text} ${each.kind}`.toLowerCase().includes(word))).slice(0, SHOWN_MAX);
  const shown = known.length || !pageOf(typed.trim()) ? known : [{ text: typed, kind: "by its id", to: pageOf(typed.trim()) }];
  const close = () => (palette.value = false);
  /** @param {Target} target */
  const open = (target) => (close(), dialog.current?.close(), target.press ? target.press.click() : go(target.to));
  /** @param {KeyboardEvent} event */
  const key = (event) => {
    const step = event.key === "ArrowDown" ? 1 : event.key === "ArrowUp" ? -1 : 0;
    if (step) event.preventDefault(), setAt((at + step + shown.length) % (shown.length || 1));
    if (event.key === "Enter" && shown[at]) event.preventDefault(), open(shown[at]);
  };
  return html`<dialog class="palette" ref=${dialog} onClose=${close} aria-label="Search">
    <input autofocus type="search" role="combobox" aria-expanded="true" aria-controls="found" aria-activedescendant=${`found-${at}`} aria-label="Search or jump to"
      placeholder="Name, id or page" value=${typed} onKeyDown=${key} onInput=${(/** @type {any} */ e) => (setTyped(e.target.value), setAt(0))} />
    <ul id="found" role="listbox" aria-label="Found">
      ${shown.map((each, index) => html`<li id=${`found-${index}`} role="option" aria-selected=${index === at} onMouseMove=${() => setAt(index)} onClick=${() => open(each)}><span>${each.text}</span><small>${each.kind}</small></li>`)}
      ${shown.length ? null : html`<li class="muted" role="option" aria-selected="false">Nothing is called that</li>`}
    </ul>
  </dialog>`;
}
