// The results of one job or several: overlaid curves, and the table of runs or a run's values.
import { html, useMemo, useState } from "../../vendor/preact.js";
import { count, dollars } from "../../lib/fmt.js";
import { span } from "../../lib/jobs.js";
import { useResource } from "../../lib/live.js";
import { Facts, State } from "../../lib/page.js";
import { query, setQuery } from "../../lib/router.js";
import { Table } from "../../lib/table.js";
import { colorAt, Curves } from "./curves.js";
import { isSame, number, numbersAmong } from "./numbers.js";

const METRICS_IN_TABLE = 3;
const METRICS_MAX = 12;
/** So many arguments stand before the metrics, and the others after them. */
const ARGUMENTS_FIRST = 3;
const WARNINGS_SHOWN = 5;
const METHODS = { best: "best", mean: "recent mean of", last: "last" };

/** @typedef {import("../../lib/table.js").Column<api.ComparedRun>} Column */
/** @typedef {{arguments: Record<string, string>}} Given */
/**
 * @typedef {{
 *   table: api.RunComparison, hidden: Set<string>, setHidden: (ids: Set<string>) => void,
 * }} Shown hidden: the runs whose curves are not drawn
 */

/** The best score is bold, unless runs tie. @param {api.ComparedRun[]} runs @returns {Column} */
function scoreColumn(runs) {
  const [first, second] = [1, 2].map((rank) => runs.find((run) => run.rank === rank)?.score);
  const isTie = first && second && isSame(first.value, second.value);
  const spell = numbersAmong(runs.map((run) => run.score?.value));
  return {
    name: "Score",
    right: true,
    by: (run) => run.score?.value ?? NaN,
    of({ score, rank }) {
      if (!score) return "–";
      const title = `the ${METHODS[score.method]} ${score.metric}, from ${score.source}`;
      const tag = rank === 1 && !isTie ? "strong" : "span";
      return html`<${tag} title=${title}>${spell(score.value)}<//>`;
    },
  };
}

/** Return the address of the jobs' table. @param {string[]} jobs @param {string} [ending] */
export function resultsPath([first, ...others], ending = "") {
  const asked = new URLSearchParams({ others: others.join(","), metrics: query("metric") });
  for (const name of ["all", "mean_over"]) if (query(name)) asked.set(name, query(name));
  return `/jobs/${encodeURIComponent(first)}/results${ending}?${asked}`;
}

/** @param {string[]} jobs @param {number} curves @param {boolean} isOpen */
export function useResults(jobs, curves, isOpen) {
  const path = `${resultsPath(jobs)}&curves=${curves}`;
  // A resource keeps its first topics, so final results need an address of their own.
  const final = useResource(jobs.length && !isOpen ? `${path}#final` : null);
  // A joined job of the same name may still run.
  const isChanging = final.data?.items.some(
    (/** @type {api.ComparedRun} */ run) =>
      run.is_being_read || ["held", "queued", "running"].includes(run.state),
  );
  const growing = useResource(jobs.length && (isOpen || isChanging) ? path : null, "metrics");
  return isOpen || (isChanging && growing.at > final.at) ? growing : final;
}

/** Return an input that narrows the metrics by their names. */
export function MetricFilter() {
  /** @param {{target: HTMLInputElement}} event */
  const choose = ({ target }) => setQuery({ metric: target.value });
  return html`<input type="search" placeholder="Metrics, such as: loss, acc" aria-label="Metrics"
    value=${query("metric")} onInput=${choose} />`;
}

/** @param {{table: api.RunComparison}} props */
export function Runs({ table }) {
  const isOne = table.items.length === 1;
  const warnings = table.items.flatMap((run) =>
    run.warnings.map((text) => (isOne ? text : `${run.name}: ${text}`)),
  );
  const [hidden, setHidden] = useState(new Set());
  const more = warnings.length - WARNINGS_SHOWN;
  return html`<section class="results" aria-label="Results">
    ${
      warnings.length > 0 &&
      html`<div class="explain failed" role="note">
      ${warnings.slice(0, WARNINGS_SHOWN).map((text) => html`<p class="whole">${text}</p>`)}
      ${more > 0 && html`<p class="muted">hostctl job compare lists ${more} more.</p>`}
    </div>`
    }
    <${Ranking} table=${table} />
    <${Curves} table=${table} hidden=${hidden} />
    <${Choices} table=${table} hidden=${hidden} setHidden=${setHidden} />
    ${!!table.groups?.length && html`<${Groups} table=${table} />`}
    <${isOne ? Values : RunTable} table=${table} hidden=${hidden} setHidden=${setHidden} />
    ${table.notes.map((text) => html`<p class="muted">Note: ${text}.</p>`)}
  </section>`;
}

/** Say what the score is, and why it may mislead. @param {{table: api.RunComparison}} props */
function Ranking({ table: { ranking, items } }) {
  if (!ranking) return null;
  const { score, metrics } = items[0];
  const isOne = items.length === 1;
  if (isOne && !score && !ranking.is_stated) return null;
  const rank = score && metrics[score.metric]?.rank;
  return html`<div class="ranking">
    ${
      isOne &&
      score &&
      html`<p class="whole">Score: <strong>${number(score.value)}</strong>,
      ${" "}the ${METHODS[score.method]} ${score.metric}, from ${score.source}
      ${rank == null ? "" : ` of rank ${rank}`}.</p>`
    }
    ${!isOne && html`<p class="whole">Ranked by ${ranking.text}.</p>`}
    ${ranking.warnings.map(
      (text) => html`<p class=${`whole ${isOne ? "muted" : "doubt"}`}>
      ${isOne ? "Note" : "Warning"}: ${text}.</p>`,
    )}
  </div>`;
}

/** @param {Shown} props */
function Choices({ table, hidden, setHidden }) {
  const others = table.namesakes?.length ?? 0;
  const isJoined = query("all") === "1";
  const isMany = table.items.length > 1;
  const over = query("mean_over");
  const names = table.arguments.filter((name) => !name.startsWith("--"));
  const offered = new Set([...names, "task", over].filter(Boolean));
  /** @param {{target: HTMLSelectElement}} event */
  const average = ({ target }) => setQuery({ mean_over: target.value });
  const join = () => setQuery({ all: isJoined ? null : "1", mean_over: null });
  const toggle = () => setHidden(new Set(hidden.size ? [] : table.items.map((run) => run.id)));
  return (
    (isMany || isJoined || others > 0) &&
    html`<div class="toolbar chosen">
    ${
      isMany &&
      table.ranking &&
      html`<select aria-label="Average the scores" onChange=${average}>
      <option value="">No mean</option>
      ${[...offered].map(
        (name) => html`<option value=${name} selected=${name === over}>Mean over ${name}</option>`,
      )}
    </select>`
    }
    ${
      isMany &&
      table.metrics.some((metric) => metric.has_curve) &&
      html`<button onClick=${toggle}>${hidden.size ? "Show" : "Hide"} all curves</button>`
    }
    ${
      (isJoined || others > 0) &&
      html`<label class="check">
      <input type="checkbox" checked=${isJoined} onChange=${join} />
      Join ${isJoined ? "the other jobs" : count(others, "other job")} of this name</label>`
    }
  </div>`
  );
}

/** @param {{table: api.RunComparison}} props */
function Groups({ table: { groups = [] } }) {
  /** @param {string} name @param {"mean" | "deviation" | "lowest" | "highest"} key */
  function figure(name, key) {
    const spell = numbersAmong(groups.map((group) => group[key]));
    return {
      name,
      right: true,
      by: (/** @type {api.RunGroup} */ group) => group[key] ?? NaN,
      of: (/** @type {api.RunGroup} */ group) => (group[key] == null ? "–" : spell(group[key])),
    };
  }
  /** @param {api.RunGroup} group */
  const counted = ({ count, runs }) => (count < runs.length ? `${count} of ${runs.length}` : count);
  const names = new Set(groups.flatMap((group) => Object.keys(group.arguments)));
  const columns = [
    ...[...names].map((name) => argumentColumn(name, groups)),
    figure("Mean score", "mean"),
    figure("Std", "deviation"),
    figure("Min", "lowest"),
    figure("Max", "highest"),
    { name: "Runs", right: true, of: counted },
  ];
  return html`<${Table} rows=${groups} columns=${columns} name="means" />`;
}

/** Show the metrics that have no chart. @param {{table: api.RunComparison}} props */
function Values({ table }) {
  const { metrics } = table.items[0];
  /** A file of final results often repeats the end of a curve. @param {string} name */
  const isRepeat = (name) =>
    name.startsWith("final/") &&
    number(metrics[name].last) === number(metrics[name.replace("final/", "")]?.last);
  const rows = Object.entries(metrics)
    .filter(([name, metric]) => !metric.curves?.length && !isRepeat(name))
    .slice(0, METRICS_MAX)
    .map(([name, metric]) => [
      name,
      html`${number(metric.last)} <small class="muted">from ${metric.source}</small>`,
    ]);
  return rows.length ? html`<${Facts} rows=${rows} />` : null;
}

/** @param {Shown} props */
function RunTable({ table, hidden, setHidden }) {
  const [picked, setPicked] = useState(/** @type {string[]} */ ([]));
  const columns = useMemo(
    () => [
      ...(table.items.length > 2 ? [pickColumn(picked, setPicked)] : []),
      ...columnsOf({ table, hidden, setHidden }),
    ],
    [table, hidden, picked],
  );
  const compare =
    picked.length > 1
      ? html`<a class="button" href=${`/compare?jobs=${picked}`} onClick=${() => setPicked([])}>
        Compare ${count(picked.length, "run")}</a>`
      : html`<span class="muted">Pick runs in the first column to see them side by side.</span>`;
  const rank = (/** @type {api.ComparedRun} */ run) => run.rank ?? table.items.length;
  const ranked = useMemo(() => [...table.items].sort((a, b) => rank(a) - rank(b)), [table]);
  return html`${table.items.length > 2 && html`<div class="toolbar picking">${compare}</div>`}
    <${Table} rows=${query("runs.sort") ? table.items : ranked}
      columns=${columns} name="runs" />
    ${
      table.items.some((run) => !run.is_finished) &&
      html`<p class="muted">* This run is unfinished, so its values are not final.</p>`
    }`;
}

/** @param {string[]} picked @param {(ids: string[]) => void} setPicked @returns {Column} */
function pickColumn(picked, setPicked) {
  /** @param {string} id */
  const toggle = (id) =>
    setPicked(picked.includes(id) ? picked.filter((each) => each !== id) : [...picked, id]);
  return {
    name: "Pick",
    of: (run) => html`<input type="checkbox" aria-label=${`Pick ${run.name}`}
      checked=${picked.includes(run.id)} onChange=${() => toggle(run.id)} />`,
  };
}

/** @param {Shown} shown @returns {Column[]} */
function columnsOf({ table, hidden, setHidden }) {
  const runs = table.items;
  const metrics = table.metrics.slice(0, query("metric") ? METRICS_MAX : METRICS_IN_TABLE);
  const hasNamesakes = new Set(runs.map((run) => run.name)).size < runs.length;
  const hours = runs.some((run) => run.gpu_hours) ? "gpu_hours" : "core_hours";
  /** @param {api.ComparedRun} run */
  const toggle = (run) => {
    const next = new Set(hidden);
    if (!next.delete(run.id)) next.add(run.id);
    setHidden(next);
  };
  /** @param {api.ComparedRun} run */
  const link = (run) => html`<input type="checkbox" aria-label=${`Draw ${run.name}`}
      style=${{ accentColor: `var(${colorAt(runs.indexOf(run))})` }}
      checked=${!hidden.has(run.id)} onChange=${() => toggle(run)} />
    <a href=${`/jobs/${run.id}`} title=${run.id}>${run.name}</a>${run.is_finished ? "" : " *"}
    ${hasNamesakes && html`<small class="muted"> ${run.id.split("_")[0].slice(-6)}</small>`}
    ${run.is_being_read && html`<small class="muted"> (reading)</small>`}`;
  const given = argumentColumns(table);
  /** @type {Column[]} */
  const columns = [
    { name: "Run", by: (run) => runs.indexOf(run), of: link },
    { name: "State", by: (run) => run.state, of: (run) => html`<${State} state=${run.state} />` },
    ...(table.ranking ? [scoreColumn(runs)] : []),
    ...given.slice(0, ARGUMENTS_FIRST),
    ...metrics.flatMap((metric) => [
      metricColumn(metric, "last", runs),
      ...(metric.goal && metric.has_curve ? [metricColumn(metric, "best", runs)] : []),
    ]),
    ...given.slice(ARGUMENTS_FIRST),
    { name: "Time", right: true, by: (run) => run.run_s, of: (run) => span(run.run_s) },
    {
      name: hours === "gpu_hours" ? "GPU-h" : "Core-h",
      right: true,
      by: (run) => run[hours],
      of: (run) => run[hours].toFixed(2),
    },
  ];
  if (runs.some((run) => run.dollars)) {
    const by = (/** @type {api.ComparedRun} */ run) => run.dollars ?? 0;
    columns.push({ name: "Cloud", right: true, by, of: (run) => dollars(by(run)) });
  }
  return columns;
}

/**
 * Arguments that most runs lack share one column, in place of several that are mostly empty.
 * @param {api.RunComparison} table @returns {Column[]}
 */
function argumentColumns({ arguments: names, items: runs }) {
  /** @param {string} name */
  const isRare = (name) =>
    2 * runs.filter((run) => Object.hasOwn(run.arguments, name)).length <= runs.length;
  const rare = names.filter(isRare);
  if (rare.length < 2) return names.map((name) => argumentColumn(name, runs));
  /** @param {api.ComparedRun} run */
  const text = (run) =>
    rare
      .filter((name) => Object.hasOwn(run.arguments, name))
      .map((name) => `${name}=${run.arguments[name]}`)
      .join(" ");
  const usual = names.filter((name) => !rare.includes(name));
  return [
    ...usual.map((name) => argumentColumn(name, runs)),
    {
      name: usual.length ? "Other arguments" : "Arguments",
      by: text,
      of: (run) => html`<span class="arguments" title=${text(run)}>${text(run) || "–"}</span>`,
    },
  ];
}

/**
 * @param {string} name @param {Given[]} runs
 * @returns {import("../../lib/table.js").Column<Given>}
 */
function argumentColumn(name, runs) {
  /** @param {Given} run */
  const text = (run) => (Object.hasOwn(run.arguments, name) ? run.arguments[name] : "");
  const isNumeric = runs.every((run) => Number.isFinite(Number(text(run))));
  return {
    name,
    by: (run) => (isNumeric ? parseFloat(text(run)) : text(run)),
    of: (run) => html`<span title=${text(run)}>${text(run) || "–"}</span>`,
  };
}

/**
 * @param {api.MetricInfo} metric @param {"last" | "best"} which @param {api.ComparedRun[]} runs
 * @returns {Column}
 */
function metricColumn({ name }, which, runs) {
  const spell = numbersAmong(runs.map((run) => run.metrics[name]?.[which]));
  const by = (/** @type {api.ComparedRun} */ run) => run.metrics[name]?.[which] ?? NaN;
  /** @param {api.ComparedRun} run */
  const cell = (run) => {
    if (!Object.hasOwn(run.metrics, name)) return "–";
    const own = run.metrics[name];
    return html`<span title=${`from ${own.source}`}>${spell(own[which])}</span>`;
  };
  return { name: `${which} ${name}`, right: true, by, of: cell };
}
