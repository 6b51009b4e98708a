// First steps on a new cluster. Each ticks itself when it is done, wherever it was done.
import { html } from "../vendor/preact.js";
import { useResource } from "../lib/live.js";
import { Loaded, Page, State } from "../lib/page.js";

const HELLO = `import hostd
app = hostd.App("hello")

@app.function()
def square(x: int) -> int:
    return x * x`;

/** @param {any} resource */
const any = (resource) => !!resource.data?.items.length;

/** What to do first, and whether it was done. */
export function useSteps() {
  const calls = useResource("/calls?limit=1", "work");
  const apps = useResource("/apps", "work", "state");
  const tokens = useResource("/tokens", "state");
  const endpoints = useResource("/endpoints", "state");
  const hosts = useResource("/hosts", "state", "metrics");
  const count = hosts.data?.items.length ?? 1;
  const steps = [
    { title: "Run a function", done: any(calls), text: "Save this as hello.py. It runs in a container; what it prints and returns comes back.", code: `${HELLO}\n\n# hostctl run hello.py::square 7` },
    { title: "Keep it there", done: !!apps.data?.items.some((/** @type {any} */ app) => app.version), text: "A deployed app can be called from anywhere, by schedules and by other apps.", code: "hostctl deploy hello.py" },
    { title: "Work from your laptop", done: any(tokens), text: "Invite people. Each gets a link that signs their browser in and shows the line for their laptop.", code: "hostctl user invite alice bob" },
    { title: "Answer web requests", done: any(endpoints), text: "A function with an address: containers start when somebody asks.", code: `@app.function()\n@hostd.fastapi_endpoint()\ndef hello(name: str = "you"):\n    return {"hello": name}` },
    { title: count < 3 ? `Add hosts: ${count} of 3` : "Three hosts", done: count > 2, text: "From three hosts on any one may die, and nothing is lost.", code: "hostctl host token   # prints what to run on the new machine" },
  ];
  return { loaded: [calls, apps, tokens, endpoints, hosts].find((each) => each.data === undefined) ?? hosts, steps };
}

export default function Welcome() {
  const { loaded, steps } = useSteps();
  return html`<${Page} title="First steps" command="hostctl status"><${Loaded} of=${loaded}>${() => html`<ol class="first">
    ${steps.map((step) => html`<li class="panel"><details open=${!step.done}>
      <summary><strong>${step.title}</strong><${State} state=${step.done ? "done" : "to do"} /></summary><div><p class="muted">${step.text}</p><pre class="text" tabindex="0">${step.code}</pre></div>
    </details></li>`)}
  </ol>`}<//><//>`;
}
