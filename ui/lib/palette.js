// Search and jump: pages, what the open page can do, and everything that has a name or id.
import { html, signal, useEffect, useRef, useState } from "../vendor/preact.js";
import { request } from "./api.js";
import { OTHER_PAGES } from "./navigation.js";
import { fullName } from "./owners.js";
import { go, pageOf } from "./router.js";
import { refusal } from "./session.js";

/** Whether it is open. */
export const palette = signal(false);

const SHOWN_MAX = 16;
const TYPING_PAUSE_MS = 250;

/** @typedef {{text: string, kind: string, to: string, press?: HTMLElement, words?: string}} Target press: a button of the page; words: it is found by these too */

/** The buttons of the open page. @returns {Target[]} */
const actions = () => [...document.querySelectorAll(".page-head .actions button:not(:disabled)")].map((button) => ({ text: button.textContent ?? "", kind: "on this page", to: "", press: /** @type {HTMLElement} */ (button) }));

/** @returns {Target[]} */
const otherPages = () => OTHER_PAGES.filter(([, , , role = "viewer"]) => !refusal(role)).map(([text, to, words]) => ({ text, kind: "page", to, words }));

/** Work of every kind. The leader searches it, so old jobs are found too. @param {string} text @returns {Promise<Target[]>} */
async function work(text) {
  const items = await request("GET", `/work?all=1&limit=200&text=${encodeURIComponent(text)}`).then((reply) => reply.items, () => []);
  return items.map((/** @type {any} */ each) => ({ text: `${each.name}  ${each.owner}  ${each.id}`, kind: each.kind, to: each.page }));
}

/** @returns {Promise<Target[]>} */
async function targets() {
  const lists = ["/apps", "/containers?every_kind=1", "/images", "/objects?kind=volume", "/hosts"].map((path) => request("GET", path).then((reply) => reply.items, () => []));
  const [latest, apps, containers, images, volumes, hosts] = await Promise.all([work(""), ...lists]);
  const calls = latest.filter((each) => each.kind === "call");
  return [
    ...latest.filter((each) => each.kind !== "call"),
    ...apps.flatMap((/** @type {any} */ app) => (app.state === "stopped" ? [] : app.functions.map((/** @type {any} */ each) => ({ text: `${fullName(app)}.${each.name}`, kind: "function", to: `/apps/${app.id}/${each.name}` })))),
    ...hosts.map((/** @type {any} */ each) => ({ text: `${each.name}  ${each.id}`, kind: "host", to: `/hosts/${each.id}` })),
    ...volumes.map((/** @type {any} */ each) => ({ text: `${fullName(each)}  ${each.id}`, kind: "volume", to: `/volumes/${each.id}` })),
    ...containers.map((/** @type {any} */ each) => ({ text: `${each.app}.${each.function}  ${each.id}`, kind: "container", to: each.page ?? `/containers/${each.id}` })),
    ...images.map((/** @type {any} */ each) => ({ text: `${each.names.join(", ") || each.title}  ${each.id}`, kind: "image", to: `/images/${each.id}` })),
    ...calls,
  ];
}

/** @param {{places: [string, string, string][]}} props */
export function Palette({ places }) {
  return palette.value ? html`<${Search} places=${places} />` : null;
}

/** @param {{places: [string, string, string][]}} props */
function Search({ places }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [all, setAll] = useState(() => [...actions(), ...places.map(([text, to, key]) => /** @type {Target} */ ({ text, kind: `g ${key}`, to })), ...otherPages()]);
  const [typed, setTyped] = useState("");
  const [at, setAt] = useState(0);
  useEffect(() => {
    dialog.current?.showModal();
    targets().then((found) => setAll((before) => [...before, ...found]));
  }, []);
  const words = typed.toLowerCase().split(/\s+/).filter(Boolean);
  const longest = words.reduce((best, word) => (word.length > best.length ? word : best), "");
  const [searched, setSearched] = useState(/** @type {Target[]} */ ([]));
  useEffect(() => {
    let isCurrent = true;
    const timer = setTimeout(() => longest && work(longest).then((found) => isCurrent && setSearched(found)), TYPING_PAUSE_MS);
    return () => ((isCurrent = false), clearTimeout(timer));
  }, [longest]);
  const listed = new Set(all.map((each) => each.text));
  const known = [...all, ...searched.filter((each) => !listed.has(each.text))].filter((each) => words.every((word) => `${each.text} ${each.kind} ${each.words ?? ""}`.toLowerCase().includes(word))).slice(0, SHOWN_MAX);
  const byId = known.length || !pageOf(typed.trim()) ? [] : [{ text: typed, kind: "by its id", to: pageOf(typed.trim()) }];
  const inManual = words.length ? [{ text: "Search the manual for this", kind: "manual", to: `/manual/?q=${encodeURIComponent(typed)}` }] : [];
  const shown = [...known, ...byId, ...inManual];
  const close = () => (palette.value = false);
  /** @param {Target} target */
  const open = (target) => (close(), dialog.current?.close(), target.press ? target.press.click() : target.kind === "manual" ? window.open(target.to) : go(target.to));
  /** @param {KeyboardEvent} event */
  const key = (event) => {
    const step = event.key === "ArrowDown" ? 1 : event.key === "ArrowUp" ? -1 : 0;
    if (step) event.preventDefault(), setAt((at + step + shown.length) % (shown.length || 1));
    if (event.key === "Enter" && shown[at]) event.preventDefault(), open(shown[at]);
  };
  return html`<dialog class="palette" ref=${dialog} onClose=${close} onClick=${(/** @type {Event} */ event) => event.target === dialog.current && close()} aria-label="Search">
    <header><input autofocus type="search" role="combobox" aria-expanded="true" aria-controls="found" aria-activedescendant=${`found-${at}`} aria-label="Search or jump to"
      placeholder="Name, id or page" value=${typed} onKeyDown=${key} onInput=${(/** @type {any} */ e) => (setTyped(e.target.value), setAt(0))} />
      <button class="quiet" onClick=${close}>Close</button></header>
    <ul id="found" role="listbox" aria-label="Found">
      ${shown.map((each, index) => html`<li id=${`found-${index}`} role="option" aria-selected=${index === at} onMouseMove=${() => setAt(index)} onClick=${() => open(each)}><span>${each.text}</span><small>${each.kind}</small></li>`)}
    </ul>
  </dialog>`;
}
