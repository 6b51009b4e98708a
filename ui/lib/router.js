// Addresses: which page they mean, and links that do not load the document again.
import { signal } from "../vendor/preact.js";

export const address = signal(new URL(location.href));

const moved = () => (address.value = new URL(location.href));
addEventListener("popstate", moved);

/** @param {string} to @param {{replace?: boolean}} [options] */
export function go(to, { replace = false } = {}) {
  history[replace ? "replaceState" : "pushState"](null, "", to);
  moved();
  if (!replace) scrollTo(0, 0);
}

document.addEventListener("click", (event) => {
  const link = /** @type {HTMLElement} */ (event.target).closest?.("a[href]");
  if (!(link instanceof HTMLAnchorElement) || link.target || link.origin !== location.origin || link.hasAttribute("download")) return;
  if (event.button || event.metaKey || event.ctrlKey || event.shiftKey || event.altKey || event.defaultPrevented) return;
  event.preventDefault();
  go(link.href);
});

const KINDS = /** @type {Record<string, string>} */ ({ ap: "apps", bd: "builds", fc: "calls", ct: "containers", sb: "sandboxes", ws: "workspaces", im: "images", vo: "volumes", ho: "hosts", hg: "hosts", vm: "cloud" });

/** The page of an id, or of its beginning; empty: it has none. @param {string} id */
export function pageOf(id) {
  if (/^fc-[0-9a-z]{4,}_\d+$/.test(id)) return `/jobs/${id}`;
  const kind = KINDS[/^([a-z]{2})-[0-9a-z]{4,}$/.exec(id)?.[1] ?? ""];
  return kind ? `/${kind}/${id}` : "";
}

/** Filters, sorting and tabs live in the address. @param {string} name @param {string} [otherwise] */
export const query = (name, otherwise = "") => address.value.searchParams.get(name) ?? otherwise;

/** @param {Record<string, string | null>} changes null or "" removes */
export function setQuery(changes, { replace = true } = {}) {
  const next = new URL(address.peek());
  for (const [name, value] of Object.entries(changes)) value ? next.searchParams.set(name, value) : next.searchParams.delete(name);
  go(next.href, { replace });
}

/** The same for a step that the browser's Back undoes, such as opening a folder. @param {Record<string, string | null>} changes */
export const visit = (changes) => setQuery(changes, { replace: false });

/**
 * @template T
 * @param {[string, T][]} routes patterns such as "/calls/:id", a last ":rest*" takes the rest
 * @returns {{route: T, params: Record<string, string>} | null}
 */
export function match(routes) {
  const parts = address.value.pathname.split("/").filter(Boolean);
  for (const [pattern, route] of routes) {
    const wanted = pattern.split("/").filter(Boolean);
    const rest = wanted.at(-1)?.endsWith("*");
    if (rest ? parts.length < wanted.length - 1 : parts.length !== wanted.length) continue;
    /** @type {Record<string, string>} */
    const params = {};
    const fits = wanted.every((want, at) => {
      if (!want.startsWith(":")) return want === parts[at];
      if (want.endsWith("*")) params[want.slice(1, -1)] = parts.slice(at).map(decodeURIComponent).join("/");
      else params[want.slice(1)] = decodeURIComponent(parts[at]);
      return true;
    });
    if (fits) return { route, params };
  }
  return null;
}
