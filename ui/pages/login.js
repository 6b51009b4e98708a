// Sign in by a one-time link (its code is after the "#", which no server sees), at the lab's provider, or with a token.
import { html, useEffect, useState } from "../vendor/preact.js";
import { APIError, request } from "../lib/api.js";
import { Failure } from "../lib/page.js";
import { query } from "../lib/router.js";
import { signIn } from "../lib/session.js";

const CALLBACK = "/login/callback";

/** Go on to a page of this host, and to no other: the address may have come from anybody. @param {string} path */
function proceed(path) {
  const next = new URL(path, location.origin);
  location.replace(next.origin === location.origin ? next.href : "/");
}

/** Send the browser to the provider. Only this tab knows the attempt, so only it can finish. */
async function startAtProvider() {
  const { url, attempt } = await request("POST", "/sign-in/start", { redirect_uri: location.origin + CALLBACK });
  sessionStorage.setItem("sign-in", JSON.stringify({ attempt, next: query("next", "/") }));
  location.assign(url);
}

async function finishAtProvider() {
  const answer = new URLSearchParams(location.search);
  const begun = JSON.parse(sessionStorage.getItem("sign-in") ?? "null");
  sessionStorage.removeItem("sign-in");
  history.replaceState(null, "", "/login");
  const [code, state] = [answer.get("code"), answer.get("state")];
  if (!begun || !code || !state) {
    const detail = begun ? `the provider has not signed you in: ${answer.get("error_description") ?? answer.get("error") ?? "it gave no reason"}` : "this sign-in did not begin in this tab";
    throw new APIError({ code: "unauthenticated", detail, hint: "sign in again", status: 401 });
  }
  await request("POST", "/sign-in/finish", { attempt: begun.attempt, code, state, iss: answer.get("iss") }, { timeoutMs: 60_000 });
  proceed(begun.next);
}

/** The provider sends browsers back only to the addresses that an admin has listed. @param {{options: any, failed: (error: any) => void}} props */
function Provider({ options, failed }) {
  if (!options?.provider) return null;
  if (options.web_urls.includes(location.origin)) return html`<p><button class="primary" onClick=${() => startAtProvider().catch(failed)}>Sign in with ${options.provider}</button></p>`;
  if (options.web_urls.length) return html`<p>To sign in with ${options.provider}, go to <a href=${options.web_urls[0] + "/login" + location.search} target="_self">${options.web_urls[0]}</a>.</p>`;
  return html`<p>To sign in with ${options.provider}, run <code>hostctl login</code> on your laptop.</p>`;
}

export default function Login() {
  const [options, setOptions] = useState(/** @type {any} */ (null));
  const [code, setCode] = useState("");
  const [error, setError] = useState(/** @type {any} */ (null));
  /** @param {string} given */
  const enter = async (given) => {
    try {
      await signIn(given);
      proceed(query("next", "/"));
    } catch (problem) {
      setError(problem);
    }
  };
  useEffect(() => {
    document.title = "Sign in · hostd";
    const given = location.hash.slice(1);
    if (location.pathname === CALLBACK) finishAtProvider().catch(setError);
    request("GET", "/sign-in").then(setOptions, () => {}); // Without an answer, links and tokens still work.
    if (!given) return;
    history.replaceState(null, "", location.pathname + location.search);
    enter(given);
  }, []);
  useEffect(() => {
    // `hostctl open` signs the browser in through another tab, and this one then goes on too.
    const look = () => query("next") && request("GET", "/session").then(() => proceed(query("next")), () => {});
    addEventListener("focus", look);
    return () => removeEventListener("focus", look);
  }, []);
  /** @param {Event} event */
  const submit = (event) => (event.preventDefault(), enter(code));
  return html`<main class="login" id="page">
    <h1>Sign in to hostd</h1>
    ${query("ended") && html`<p class="banner" role="status">Your session has ended. After you have signed in, you return to your page.</p>`}
    ${error ? html`<${Failure} error=${error} />` : null}
    <${Provider} options=${options} failed=${setError} />
    <p>On your laptop or on a host, <code>hostctl open</code> signs a browser in. If you are new here, ask an admin for an invitation.</p>
    <form onSubmit=${submit}>
      <input type="text" name="user" autocomplete="username" value="hostd" hidden readonly />
      <label>Token <input type="password" autocomplete="current-password" required value=${code} onInput=${(/** @type {any} */ e) => setCode(e.target.value)} /></label>
      <button class=${options?.web_urls.includes(location.origin) ? "" : "primary"}>Sign in</button>
    </form>
  </main>`;
}
