// One cloud instance: how long each phase of its launch took, what it costs, and when it would end
// by itself.
import { html } from "../vendor/preact.js";
import { bytes, count, dollars, duration } from "../lib/fmt.js";
import { useResource } from "../lib/live.js";
import { plain } from "../lib/logview.js";
import { Ago, Facts, Loaded, Page, State, Until } from "../lib/page.js";

/** A phase, or a step of the bootstrap, to [its colour, what happens in it]. */
const PARTS = /** @type {Record<string, [string, string]>} */ ({
  wanted: ["wait", "asking the cloud"],
  launched: ["wait", "waiting for the machine"],
  booting: ["start", "becoming a host"],
  ready: ["run", "taking work"],
  draining: ["code", "finishing its work"],
  terminating: ["wait", "being terminated"],
  sshd: ["wait", "booting"],
  send: ["start", "sending hostd"],
  install: ["start", "installing hostd"],
  self_test: ["code", "running a test container"],
  admit: ["start", "getting its certificate"],
  start: ["start", "starting hostd"],
  connect: ["start", "being dialled"],
});

/** @param {{id: string}} props of the launch */
export default function Instance({ id }) {
  const shown = useResource(`/cloud/launches/${id}`, "state", "metrics");
  const launch = shown.data;
  return html`<${Page} title=${id} badge=${launch && html`<${State} state=${launch.phase} />`} crumbs=${[["Cloud", "/cloud"]]} command=${launch && `hostctl cloud show ${launch.pool} ${launch.id}`}>
    <${Loaded} of=${shown}>${() => html`<${Launch} launch=${launch} />`}<//>
  <//>`;
}

/** @param {{launch: api.LaunchInfo}} props */
function Launch({ launch }) {
  const { offer, phases } = launch;
  const isHost = launch.phase === "ready" || launch.phase === "draining";
  const afterBoot = phases.find(
    (/** @type {{name: string}} */ each) => !["wanted", "launched", "booting"].includes(each.name),
  );
  return html`${launch.reason ? html`<p class="banner whole">${launch.reason}</p>` : null}
    <${Facts} rows=${[
      ["Pool", launch.pool],
      ["Type", `${offer.type}, ${offer.is_spot ? "spot" : "on demand"}`],
      ["Zone", offer.zone],
      [
        "Machine",
        [
          count(offer.cpu, "CPU"),
          bytes(offer.memory_mib * 2 ** 20),
          offer.gpus && `${offer.gpus} × ${offer.gpu_model}`,
        ]
          .filter(Boolean)
          .join(", "),
      ],
      ["For", launch.purpose === "work" ? launch.user : `cloud ${launch.purpose}`],
      ["Launched", html`<${Ago} at=${launch.created_at_us} />`],
      ["Cost", `${dollars(launch.cost)}, at ${dollars(offer.price)} an hour`],
      ["Sent to the lab", bytes(launch.sent_to_lab_bytes)],
      [
        "Host",
        isHost
          ? html`<a href=${`/hosts/${launch.host_id}`}>${count(launch.containers, "container")}</a>`
          : null,
      ],
      [
        "Without a leader it powers off",
        isHost ? html`<${Until} at=${launch.lease_until_us} />` : null,
      ],
      ["Id in the cloud", launch.instance_id && html`<code>${launch.instance_id}</code>`],
      ["Address", launch.public_address],
      ["Image", html`<code title=${offer.image}>${offer.image}</code>`],
    ]} />
    <${Times} title="Phases" moments=${phases.filter((/** @type {{name: string}} */ each) => each.name !== "gone")} end=${launch.gone_at_us} />
    <${Times} title="Bootstrap" moments=${launch.steps} end=${afterBoot?.at_us} />
    ${launch.console ? html`<h2>The end of its console</h2><pre class="text whole">${launch.console.split("\n").map(plain).join("\n")}</pre>` : null}`;
}

/**
 * Each lasts until the next.
 * @param {{title: string, moments: {name: string, at_us: number}[], end?: number | null}} props
 * end: none: the last one goes on
 */
function Times({ title, moments, end }) {
  if (!moments.length) return null;
  const begin = moments[0].at_us;
  const last = Math.max(end ?? Date.now() * 1e3, moments[moments.length - 1].at_us);
  const percent = (/** @type {number} */ us) => (100 * us) / (last - begin || 1);
  return html`<h2>${title} <span class="muted">${duration(last - begin)}${end ? "" : " so far"}</span></h2>
    <table class="waterfall" aria-label=${title}><tbody>${moments.map(({ name, at_us }, at) => {
      const [colour, text] = PARTS[name] ?? ["wait", name];
      const took = (moments[at + 1]?.at_us ?? last) - at_us;
      return html`<tr><th scope="row">${text}<small>${name}</small></th>
        <td class="bars" aria-hidden="true"><span class=${colour} style=${{ marginLeft: `${Math.min(percent(at_us - begin), 99.5)}%`, width: `${Math.max(percent(took), 0.5)}%` }}></span></td>
        <td class="right">${duration(took)}</td></tr>`;
    })}</tbody></table>`;
}
