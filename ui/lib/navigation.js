// The menu. It lists sections, and a second row lists the pages of the open section.
import { html } from "../vendor/preact.js";
import { Icon } from "./icons.js";
import { address } from "./router.js";
import { refusal } from "./session.js";

/** @typedef {[text: string, path: string, keyAfterG: string]} Place */

/**
 * @typedef {object} Section
 * @property {Place[]} places The menu leads to the first of them.
 * @property {string} [name] By default, it is the name of the first place.
 * @property {string} [role] The least role whose menu has it. Its addresses work for all.
 */

/** @type {Section[]} */
const SECTIONS = [
  { places: [["My work", "/", "o"]] },
  { places: [["Workspaces", "/workspaces", "k"]] },
  { places: [["Queue", "/queue", "j"]] },
  { places: [["Models", "/models", "p"]] },
  {
    places: [
      ["Apps", "/apps", "a"],
      ["Calls", "/calls", "c"],
      ["Containers", "/containers", "t"],
      ["Sandboxes", "/sandboxes", "s"],
      ["Schedules", "/schedules", "d"],
      ["Endpoints", "/endpoints", "w"],
    ],
  },
  {
    name: "Data",
    places: [
      ["Volumes", "/volumes", "v"],
      ["Images", "/images", "i"],
      ["Secrets", "/secrets", "e"],
      ["Dicts and queues", "/objects", "q"],
    ],
  },
  {
    places: [
      ["Hosts", "/hosts", "h"],
      ["GPUs", "/gpus", "u"],
      ["Cloud", "/cloud", "l"],
    ],
  },
  {
    places: [
      ["Usage", "/usage", "r"],
      ["Events", "/events", "n"],
    ],
  },
  { role: "operator", places: [["Admin", "/admin", "m"]] },
];

/** All pages that the search and the keyboard lead to. */
export const PLACES = SECTIONS.flatMap((section) => section.places);

/**
 * Further pages for the search, with other words for each and the least role that may see it.
 * @type {[text: string, path: string, words: string, role?: string][]}
 */
export const OTHER_PAGES = [
  ["First steps", "/welcome", "welcome start"],
  ["Compare runs", "/compare", "results"],
  ["Builds", "/builds", ""],
  ["Compare images", "/images/overlap", ""],
  ["Tokens", "/admin?tab=tokens", "laptop"],
  ["Proxy tokens", "/endpoints?tab=tokens", "model keys"],
  ["Cloud costs", "/cloud?tab=costs", "budget"],
  ["Audit log", "/events", ""],
  ["Users", "/admin?tab=users", "people roles"],
  ["Fair shares", "/admin?tab=shares", "groups caps"],
  ["Cluster", "/admin?tab=members", "health leader"],
  ["Invitations", "/admin?tab=invitations", "invite", "admin"],
  ["Everybody's workspaces", "/admin?tab=workspaces", "", "admin"],
  ["Settings", "/admin?tab=settings", "configuration", "admin"],
  ["Storage", "/admin?tab=storage", "backups copies quotas", "admin"],
];

/** The places of the pages that no menu lists. */
const BELONGS_TO = new Map([
  ["/jobs", "/queue"],
  ["/compare", "/queue"],
  ["/builds", "/images"],
  ["/welcome", "/"],
]);
const LOGO = new URL("../icon.svg", import.meta.url).href;

export function Navigation() {
  const first = `/${address.value.pathname.split("/")[1]}`;
  const here = BELONGS_TO.get(first) ?? first;
  const open = SECTIONS.find((section) => section.places.some(([, path]) => path === here));
  /** @param {Section} section */
  const entry = (section) => {
    const [text, path] = section.places[0];
    return html`<a href=${path} aria-current=${section === open ? "true" : null}>
      <${Icon} name=${path.slice(1)} />${section.name ?? text}
    </a>`;
  };
  /** @param {Place} place */
  const link = ([text, path]) =>
    html`<a href=${path} aria-current=${path === here ? "page" : null}>${text}</a>`;
  return html`
    <nav class="places" aria-label="Sections">
      <a class="brand" href="/"><img src=${LOGO} alt="" width="22" height="22" /> hostd</a>
      ${SECTIONS.filter((section) => !refusal(section.role ?? "viewer")).map(entry)}
    </nav>
    ${
      open &&
      open.places.length > 1 &&
      html`<nav class="section" aria-label="Pages">${open.places.map(link)}</nav>`
    }`;
}
