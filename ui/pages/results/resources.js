// What an attempt of a job has used over time. Each chart has a line for each rank of a gang.
import { html } from "../../vendor/preact.js";
import { Chart } from "../../lib/chart.js";
import { bytes, digits } from "../../lib/fmt.js";
import { useResource } from "../../lib/live.js";
import { Empty, Loaded } from "../../lib/page.js";
import { query, setQuery } from "../../lib/router.js";
import { colorAt } from "./curves.js";

/** @typedef {"cpu" | "memory_bytes" | "gpu_pct" | "gpu_memory_bytes"} Quantity */
/** @typedef {{title: string, ranks: api.AttemptCurves[], quantity: Quantity}} Drawn */

/** @param {api.AttemptCurves} attempt */
const nameOf = ({ index, number }) => `${index == null ? "" : `task ${index}, `}attempt ${number}`;

/** @param {{job: api.JobDetails}} props */
export function Resources({ job }) {
  const shown = useResource(`/jobs/${job.id}/curves`, job.ended_at_us ? "state" : "metrics");
  /** @param {{target: HTMLSelectElement}} event */
  const choose = ({ target }) => setQuery({ attempt: target.value });
  /** @param {{items: api.AttemptCurves[]}} list */
  const draw = ({ items }) => {
    const chosen = items.find((each) => each.container_id === query("attempt")) ?? items.at(-1);
    if (!chosen) {
      return html`<${Empty} title="No measurements">A job is measured every two seconds while it
        ${" "}runs. Attempts has the CPU time and the most memory of shorter ones.<//>`;
    }
    const attempts = new Map(items.map((each) => [nameOf(each), each.container_id]));
    const ranks = items
      .filter((each) => nameOf(each) === nameOf(chosen))
      .sort((a, b) => (a.rank ?? 0) - (b.rank ?? 0));
    const hasGpus = ranks.some((each) => each.gpu_pct.some((value) => value != null));
    return html`${
      attempts.size > 1 &&
      html`<div class="toolbar">
        <select aria-label="Attempt" onChange=${choose}>${[...attempts].map(
          ([name, id]) =>
            html`<option value=${id} selected=${name === nameOf(chosen)}>${name}</option>`,
        )}
        </select>
      </div>`
    }
      <div class="charts" key=${nameOf(chosen)}>
        <${Busy} title="CPU" ranks=${ranks} quantity="cpu" unit=" cores" top=${job.cpu}
          color="--phase-start" />
        <${Memory} title="Memory" ranks=${ranks} quantity="memory_bytes" />
        ${
          hasGpus &&
          html`<${Busy} title="GPU" ranks=${ranks} quantity="gpu_pct" unit=" %"
            top=${100} color="--phase-run" />
          <${Memory} title="GPU memory" ranks=${ranks} quantity="gpu_memory_bytes" />`
        }
        ${
          !hasGpus &&
          job.gpu.length > 0 &&
          html`<p class="muted">The driver did not tell how busy its GPUs were.</p>`
        }
      </div>`;
  };
  return html`<${Loaded} of=${shown}>${draw}<//>`;
}

/**
 * Put the ranks on the times of the one that was measured longest. Hosts measure at other moments.
 * @param {api.AttemptCurves[]} ranks @param {Quantity} quantity
 * @param {string} what @param {string} color
 */
function linesOf(ranks, quantity, what, color) {
  const at = ranks.map((each) => each.at_us).reduce((a, b) => (b.length > a.length ? b : a));
  const lines = ranks.map((each) => {
    let next = 0;
    const isOneOfMany = ranks.length > 1;
    return {
      name: isOneOfMany ? `rank ${each.rank}: ${what}` : what,
      label: isOneOfMany ? `rank ${each.rank}` : undefined,
      color: isOneOfMany ? colorAt(each.rank ?? 0) : color,
      known: each[quantity].flatMap((value) => value ?? []),
      // A value is of the time since the one before.
      values: at.map((time) => {
        while (each.at_us[next] < time) next += 1;
        return each[quantity][next] ?? null;
      }),
    };
  });
  return { at, lines };
}

/** @param {Drawn & {unit: string, top: number, color: string}} props */
function Busy({ title, ranks, quantity, unit, top, color }) {
  const { at, lines } = linesOf(ranks, quantity, "mean", color);
  /** @param {number[]} all */
  const mean = (all) => all.reduce((sum, value) => sum + value, 0) / all.length;
  const shown = lines.map((line) => ({
    ...line,
    figure: line.known.length ? `${digits(mean(line.known))}${unit}` : "unknown",
  }));
  return html`<${Chart} title=${title} at=${at} top=${top} format=${digits} lines=${shown} />`;
}

/** @param {Drawn} props */
function Memory({ title, ranks, quantity }) {
  const { at, lines } = linesOf(ranks, quantity, "at most", "--phase-code");
  const peaks = lines.map((line) => Math.max(0, ...line.known));
  const [unit, size] = Math.max(...peaks) >= 2 ** 31 ? ["GiB", 2 ** 30] : ["MiB", 2 ** 20];
  const shown = lines.map((line, order) => ({
    ...line,
    values: line.values.map((value) => value && value / size),
    figure: bytes(peaks[order]),
  }));
  return html`<${Chart} key=${unit} title=${`${title}, ${unit}`} at=${at} format=${digits}
    lines=${shown} />`;
}
