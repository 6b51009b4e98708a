// The shell: navigation, status line, keys, and which page an address means. Pages are loaded when they are opened.
import { html, render, useEffect, useState } from "./vendor/preact.js";
import { OpenQuestion } from "./lib/action.js";
import { Failure, Revealed } from "./lib/page.js";
import { connect } from "./lib/live.js";
import { Navigation, PLACES } from "./lib/navigation.js";
import { Notes, Notices } from "./lib/notices.js";
import { Palette, palette } from "./lib/palette.js";
import { address, go, match } from "./lib/router.js";
import { recall, signInAgainWhenNeeded, who } from "./lib/session.js";
import { Toasts } from "./lib/toast.js";
import { applyTheme, Top } from "./lib/top.js";
import { UploadStatus } from "./lib/upload.js";

/** @typedef {() => Promise<{default: any}>} Load */

const ROUTES = /** @type {[string, Load][]} */ ([
  ["/", () => import("./pages/overview.js")],
  ["/queue", () => import("./pages/queue.js")],
  ["/jobs", () => import("./pages/queue.js")],
  ["/jobs/:id", () => import("./pages/job.js")],
  ["/compare", () => import("./pages/results/compare.js")],
  ["/workspaces", () => import("./pages/workspaces.js")],
  ["/workspaces/:id", () => import("./pages/workspace.js")],
  ["/models", () => import("./pages/models/index.js")],
  ["/usage", () => import("./pages/usage.js")],
  ["/apps", () => import("./pages/apps.js")],
  ["/apps/:id", () => import("./pages/app.js")],
  ["/apps/:id/:name", () => import("./pages/function.js")],
  ["/calls", () => import("./pages/calls.js")],
  ["/calls/:id", () => import("./pages/call.js")],
  ["/containers", () => import("./pages/containers.js")],
  ["/containers/:id", () => import("./pages/container.js")],
  ["/images", () => import("./pages/images.js")],
  ["/builds", () => import("./pages/builds.js")],
  ["/builds/:id", () => import("./pages/build.js")],
  ["/images/overlap", () => import("./pages/overlap.js")],
  ["/images/:id", () => import("./pages/image.js")],
  ["/sandboxes", () => import("./pages/sandboxes.js")],
  ["/sandboxes/:id", () => import("./pages/sandbox.js")],
  ["/schedules", () => import("./pages/schedules.js")],
  ["/schedules/:id", () => import("./pages/schedule.js")],
  ["/objects", () => import("./pages/objects.js")],
  ["/secrets", () => import("./pages/secrets.js")],
  ["/endpoints", () => import("./pages/endpoints.js")],
  ["/endpoints/:label/open", () => import("./pages/open_endpoint.js")],
  ["/volumes", () => import("./pages/volumes.js")],
  ["/volumes/:id", () => import("./pages/volume.js")],
  ["/events", () => import("./pages/events.js")],
  ["/gpus", () => import("./pages/gpus.js")],
  ["/hosts", () => import("./pages/hosts.js")],
  ["/hosts/:id", () => import("./pages/host.js")],
  ["/cloud", () => import("./pages/cloud.js")],
  ["/cloud/:id", () => import("./pages/instance.js")],
  ["/welcome", () => import("./pages/welcome.js")],
  ["/admin", () => import("./pages/admin/index.js")],
  ["/login", () => import("./pages/login.js")],
  ["/login/callback", () => import("./pages/login.js")],
  ["/join", () => import("./pages/join.js")],
]);

/** The pages that need no session, and are drawn without the navigation. */
const BEFORE_SIGN_IN = ["/login", "/login/callback", "/join"];

/** Pages that were loaded, by how they are loaded. @type {Map<Load, any>} */
const loaded = new Map();

function CurrentPage() {
  const found = match(ROUTES);
  const load = found?.route;
  const [, redraw] = useState(0);
  const [error, setError] = useState(/** @type {any} */ (null));
  useEffect(() => {
    setError(null);
    if (load && !loaded.has(load)) load().then((module) => (loaded.set(load, module.default), redraw((n) => n + 1)), setError);
  }, [load]);
  if (!found || !load) return html`<main id="page"><h1>There is no page ${address.value.pathname}</h1><p><a href="/">My work</a></p></main>`;
  if (error) return html`<main id="page"><${Failure} error=${error} /></main>`;
  const Page = loaded.get(load);
  return Page ? html`<${Page} key=${address.value.pathname} ...${found.params} />` : html`<main id="page"></main>`;
}

/** "/", "?" and Ctrl-K search, "g" and a letter go to a page. */
let afterG = false;
document.addEventListener("keydown", (event) => {
  const typing = /** @type {HTMLElement} */ (event.target).closest?.("input, textarea, select, .terminal, dialog");
  if ((event.key === "k" && (event.ctrlKey || event.metaKey)) || ("/?".includes(event.key) && !typing)) {
    event.preventDefault();
    palette.value = true;
  } else if (!typing && !event.ctrlKey && !event.metaKey && !event.altKey) {
    const place = afterG && PLACES.find(([, , key]) => key === event.key);
    if (place) go(place[1]);
    afterG = event.key === "g";
  }
});

function App() {
  if (BEFORE_SIGN_IN.includes(address.value.pathname) || who.value === null) return html`<${CurrentPage} /><${Toasts} />`;
  return html`<a class="skip" href="#page">Skip to the page</a>
    <${Navigation} /><${Top} /><${Notices} /><div class="above"><${Notes} /><${UploadStatus} /></div><${CurrentPage} />
    <${Palette} places=${PLACES} /><${OpenQuestion} /><${Revealed} /><${Toasts} />`;
}

async function start() {
  applyTheme();
  const known = !BEFORE_SIGN_IN.includes(location.pathname) && (await recall());
  if (known) {
    signInAgainWhenNeeded();
    connect();
  } else if (!BEFORE_SIGN_IN.includes(location.pathname)) go(`/login?next=${encodeURIComponent(location.pathname + location.search)}`, { replace: true });
  render(html`<${App} />`, document.body);
}

start().catch((error) => render(html`<main id="page"><${Failure} error=${error} /></main>`, document.body));
