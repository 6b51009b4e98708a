// Accept an invitation: the browser is signed in, and the page shows the line for the laptop.
import { html, useEffect, useState } from "../vendor/preact.js";
import { request } from "../lib/api.js";
import { moment } from "../lib/fmt.js";
import { Failure } from "../lib/page.js";
import { toast } from "../lib/toast.js";

export default function Join() {
  const [joined, setJoined] = useState(
    /** @type {{name: string, unix: string, windows: string, endsAt: number} | null} */ (null),
  );
  const [error, setError] = useState(/** @type {unknown} */ (null));
  const [busy, setBusy] = useState(false);
  const [isWindows, setIsWindows] = useState(navigator.userAgent.includes("Windows"));
  useEffect(() => void (document.title = "Join · hostd"), []);
  // It takes a click, because mail scanners open links and would use the invitation up.
  const accept = async () => {
    setBusy(true);
    try {
      const {
        who,
        token,
        token_ends_at_us: endsAt,
      } = await request("POST", "/invitations/accept", { code: location.hash.slice(1) || "none" });
      history.replaceState(null, "", location.pathname);
      // The token cannot be asked for again, so it is shown even if the host gives no line.
      const client = await request("GET", "/client").catch(() => ({}));
      const lineOf = (/** @type {string | undefined} */ command) =>
        command ? `${command} ${token}` : `echo ${token} | hostctl login ${location.origin}`;
      setJoined({
        name: who.name,
        endsAt,
        unix: lineOf(client.command),
        windows: lineOf(client.windows_command),
      });
    } catch (problem) {
      setError(problem);
    }
    setBusy(false);
  };
  if (!joined) {
    return html`<main class="login" id="page">
      <h1>Join this lab</h1>
      <p>You are invited to run your work on this lab's machines with hostd. The invitation works once, so accept it on the laptop that you will work on.</p>
      ${error ? html`<${Failure} error=${error} />` : null}
      <p><button class="primary" disabled=${busy} onClick=${accept}>Accept the invitation</button></p>
    </main>`;
  }
  const line = isWindows ? joined.windows : joined.unix;
  const lasting = joined.endsAt
    ? `Your access ends on ${moment(joined.endsAt).slice(0, 16)}, unless an admin renews it.`
    : "Your laptop stays signed in as long as you use it.";
  const copy = () => navigator.clipboard.writeText(line).then(() => toast("Copied"));
  return html`<main class="login join" id="page">
    <h1>Welcome, ${joined.name}</h1>
    <p>This browser is signed in. Run this line in ${isWindows ? "PowerShell or the Command Prompt" : "a terminal"} on your laptop. It installs <code>hostctl</code> and logs you in, and needs Python 3.9 or newer.</p>
    <pre class="text" tabindex="0">${line}</pre>
    <p><button onClick=${() => setIsWindows(!isWindows)}>Show the line for ${isWindows ? "macOS, Linux and WSL" : "Windows"}</button></p>
    <p>The line holds your secret token and is not shown again. ${lasting}</p>
    <p><button class="primary" onClick=${copy}>Copy the line</button> <a href="/" target="_blank">Open the web UI</a></p>
  </main>`;
}
