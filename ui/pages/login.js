// Sign in by a one-time link (its code is after the "#", which no server sees) or with a token.
import { html, useEffect, useState } from "../vendor/preact.js";
import { Failure } from "../lib/page.js";
import { query } from "../lib/router.js";
import { signIn } from "../lib/session.js";

export default function Login() {
  const [code, setCode] = useState("");
  const [error, setError] = useState(/** @type {any} */ (null));
  /** @param {string} given */
  const enter = async (given) => {
    try {
      await signIn(given);
      const next = new URL(query("next", "/"), location.origin);
      // Only a path of this host: the address may have come from anybody.
      location.replace(next.origin === location.origin ? next.href : "/");
    } catch (problem) {
      setError(problem);
    }
  };
  useEffect(() => {
    document.title = "Sign in · hostd";
    const given = location.hash.slice(1);
    if (!given) return;
    history.replaceState(null, "", location.pathname + location.search);
    enter(given);
  }, []);
  /** @param {Event} event */
  const submit = (event) => (event.preventDefault(), enter(code));
  return html`<main class="login" id="page">
    <h1>Sign in to hostd</h1>
    <p>On a host, <code>hostctl open</code> prints a link that signs this browser in.</p>
    ${error ? html`<${Failure} error=${error} />` : null}
    <form onSubmit=${submit}>
      <input type="text" name="user" autocomplete="username" value="hostd" hidden readonly />
      <label>Token <input type="password" autocomplete="current-password" required value=${code} onInput=${(/** @type {any} */ e) => setCode(e.target.value)} /></label>
      <button class="primary">Sign in</button>
    </form>
  </main>`;
}
