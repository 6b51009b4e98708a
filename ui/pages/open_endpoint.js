// Takes a signed-in browser into a private web endpoint: asks for a link, and follows it.
import { html, useEffect, useState } from "../vendor/preact.js";
import { APIError, request } from "../lib/api.js";
import { Failure } from "../lib/page.js";
import { query } from "../lib/router.js";

const TRIES_MAX = 5;
const TRIES_WITHIN_MS = 10_000;

/**
 * A browser that refuses the endpoint's cookie would be sent back here for ever.
 * @param {string} label
 */
function checkNoLoop(label) {
  const key = `opened ${label}`;
  const earlier = /** @type {number[]} */ (JSON.parse(sessionStorage.getItem(key) ?? "[]"));
  const recent = earlier.filter((at) => Date.now() - at < TRIES_WITHIN_MS);
  sessionStorage.setItem(key, JSON.stringify([...recent, Date.now()]));
  if (recent.length >= TRIES_MAX)
    throw new APIError({
      code: "unauthenticated",
      detail: `this browser does not keep the cookie of ${label}`,
      hint: "allow cookies for the lab's addresses",
      status: 401,
    });
}

/**
 * The address may have come from anybody, so it only chooses among the endpoint's own addresses.
 * @param {string} label
 */
async function enter(label) {
  checkNoLoop(label);
  const link = await request("POST", `/endpoints/${encodeURIComponent(label)}/links`);
  const at = new URLSearchParams(location.search).get("at");
  const custom = /** @type {string[]} */ (link.custom_urls).find(
    (each) => new URL(each).hostname === at,
  );
  const root = custom ?? (at === "" ? link.url_by_path : link.url);
  location.replace(root + query("path").replace(/^\//, "") + location.hash);
}

/** @param {{label: string}} props */
export default function OpenEndpoint({ label }) {
  const [error, setError] = useState(/** @type {unknown} */ (null));
  useEffect(() => {
    document.title = `${label} · hostd`;
    enter(label).catch(setError);
  }, [label]);
  return html`<main id="page"><h1>${label}</h1>${error ? html`<${Failure} error=${error} />` : html`<p>Opening this endpoint…</p>`}</main>`;
}
