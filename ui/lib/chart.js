// Lines over time, or over the steps of a training. uPlot draws; colours come from the tokens, so a chart follows the theme. A sentence and a table say the same.
import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { clock, moment } from "./fmt.js";

/**
 * @typedef {{at: number, value: number, text: string}} Point
 * @typedef {{name: string, values: number[], color: string, label?: string, figure?: string, isDashed?: boolean, readAt?: (step: number) => Point | null}} Line
 * color: name of a token; label: its name beside the pointer; figure: shown in place of the last value; readAt: gives the point nearest to a step
 */

const HEIGHT = 170;
/** Up to so many lines are named beside the title, and more in a legend below the plot. */
const NAMED_MAX = 2;
const LEGEND_MAX = 12;
const POINTED_MAX = 5;
/** Between two times on the axis, in seconds. */
const STEPS_S = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1_200, 1_800, 3_600, 7_200, 14_400, 21_600, 43_200, 86_400, 172_800, 604_800, 2_592_000];
const DARK = matchMedia("(prefers-color-scheme: dark)");

/** A token's colour as the canvas understands it. @param {HTMLElement} place @param {string} token */
export function colorOf(place, token) {
  const probe = place.appendChild(document.createElement("i"));
  probe.style.color = `var(${token})`;
  const color = getComputedStyle(probe).color;
  probe.remove();
  return color;
}

/** Changes when the colours do. */
export function useTheme() {
  const [theme, setTheme] = useState(0);
  useEffect(() => {
    const again = () => setTheme((n) => n + 1);
    const watch = new MutationObserver(again);
    watch.observe(document.documentElement, { attributeFilter: ["style"] });
    DARK.addEventListener("change", again);
    return () => (watch.disconnect(), DARK.removeEventListener("change", again));
  }, []);
  return theme;
}

/** Return the options for lines that have gaps, any sign, and steps in place of times. @param {any} options @param {Line[]} lines @param {boolean} isLog */
function overSteps(options, lines, isLog) {
  const series = lines.map((line, order) => ({
    ...options.series[order + 1], fill: undefined, spanGaps: true, dash: line.isDashed ? [5, 4] : undefined,
    points: { show: (/** @type {any} */ made) => made.data[order + 1].filter((/** @type {number | null} */ value) => value != null).length < 2 },
  }));
  const { stroke, grid, ticks, font } = options.axes[0];
  return {
    ...options, series: [{}, ...series], scales: { x: { time: false }, y: isLog ? { distr: 3, range: logRange } : {} },
    axes: [{ stroke, grid, ticks, font, size: 30, space: 70 }, { ...options.axes[1], size: (/** @type {unknown} */ _, /** @type {string[] | null} */ texts) => Math.max(56, 14 + 7 * Math.max(0, ...(texts ?? []).map((text) => String(text).length))), ...(isLog && { splits: logTicks, filter: (/** @type {any} */ _, /** @type {number[]} */ all) => all }) }],
    cursor: { y: false, focus: { prox: 24 } },
  };
}

/** @param {any} _ @param {number} low @param {number} high */
const logRange = (_, low, high) => (low > 0 && high >= low ? [low / 1.1, high * 1.1] : [1, 10]);

/** Return round values at even distances. uPlot labels only powers of ten, of which a loss may pass none. @param {any} plot @param {number} _ @param {number} low @param {number} high */
function logTicks(plot, _, low, high) {
  const count = Math.round(plot.height / 42);
  const factor = (high / low) ** (1 / count);
  const round = (/** @type {number} */ value) => (factor >= 10 ? 10 ** Math.round(Math.log10(value)) : Number(value.toPrecision(factor > 1.8 ? 1 : 2)));
  return [...new Set(Array.from({ length: count }, (_, at) => round(low * factor ** (at + 0.5))))];
}

/** Shows the values under the pointer, with the nearest line first. @param {{plot: any, lines: Line[], format: (value: number) => string}} props */
function Readout({ plot, lines, format }) {
  const { left, top, idx } = plot.cursor;
  const found = lines.flatMap((line) => {
    const [at, value] = [plot.data[0][idx], line.values[idx]];
    const point = line.readAt ? line.readAt(plot.posToVal(left, "x")) : value != null && { at, value, text: `${format(value)} at ${clock(at * 1e6)}` };
    return point ? [{ line, text: point.text, distance: Math.hypot(plot.valToPos(point.at, "x") - left, plot.valToPos(point.value, "y") - top) }] : [];
  });
  const nearest = found.sort((a, b) => a.distance - b.distance).slice(0, POINTED_MAX);
  return nearest.length ? html`<div class="readout" role="tooltip" style=${left > plot.over.clientWidth / 2 ? { left: 0 } : { right: 0 }}>
    ${nearest.map(({ line, text }) => html`<div><i style=${{ background: `var(${line.color})` }}></i><span>${line.label ?? line.name}</span> <b>${text}</b></div>`)}
  </div>` : null;
}

/** @param {{title: string, badge?: string, at: number[], lines: Line[], format: (value: number) => string, top?: number, steps?: string, note?: string, isLog?: boolean, height?: number, children?: any}} props
 * at: microseconds since the epoch, unless `steps` names what it counts; top: the axis reaches at least so far */
export function Chart({ title, badge, at, lines, format, top = 1, steps, note, isLog = false, height = HEIGHT, children }) {
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  const plot = useRef(/** @type {any} */ (null));
  const theme = useTheme();
  const [pointer, setPointer] = useState("");
  const data = useRef(/** @type {number[][]} */ ([]));
  data.current = [steps ? at : at.map((us) => us / 1e6), ...lines.map((line) => line.values)];
  useEffect(() => {
    const frame = /** @type {HTMLElement} */ (place.current);
    let gone = false;
    const resize = new ResizeObserver(() => plot.current?.setSize({ width: frame.clientWidth, height }));
    import("../vendor/uplot.js").then(({ default: UPlot }) => {
      if (gone) return;
      const times = (/** @type {any} */ _, /** @type {number[]} */ ticks) => ticks.map((s) => (ticks[ticks.length - 1] - ticks[0] > 86_400 ? moment(s * 1e6).slice(5, 16) : clock(s * 1e6)));
      const axis = { stroke: colorOf(frame, "--muted"), grid: { stroke: colorOf(frame, "--line"), width: 1 }, ticks: { show: false }, font: "12px system-ui" };
      const series = lines.map((line) => ({ label: line.name, stroke: colorOf(frame, line.color), fill: lines.length > NAMED_MAX ? undefined : colorOf(frame, line.color).replace(/^rgb\((.*)\)$/, "rgba($1, 0.1)"), width: 1.5, points: { show: (/** @type {any} */ made) => made.data[0].length < 2 }, value: (/** @type {any} */ _, /** @type {number | null} */ value) => (value == null ? "–" : format(value)) }));
      const options = {
        width: frame.clientWidth, height, series: [{}, ...series], legend: { show: false }, cursor: { y: false },
        axes: [{ ...axis, values: times, space: 80, size: 30, incrs: STEPS_S }, { ...axis, size: 48, values: (/** @type {any} */ _, /** @type {number[]} */ ticks) => ticks.map(format) }],
        hooks: { setCursor: [(/** @type {any} */ { cursor }) => setPointer(cursor.left >= 0 ? `${cursor.left} ${cursor.top}` : "")] },
        scales: { y: { range: (/** @type {any} */ _, /** @type {number} */ low, /** @type {number} */ high) => [0, Math.max(high * 1.1, top)] } },
      };
      plot.current = new UPlot(steps ? overSteps(options, lines, isLog) : options, data.current, frame);
      resize.observe(frame);
    });
    return () => ((gone = true), resize.disconnect(), plot.current?.destroy(), (plot.current = null), setPointer(""));
  }, [theme, isLog, height, lines.map((line) => `${line.color} ${line.isDashed}`).join()]);
  useEffect(() => plot.current?.setData(data.current), [at.at(-1), at.length, steps && at]);
  const words = (/** @type {Line} */ line) => `${line.name} ${line.figure ?? format(line.values.at(-1) ?? 0)}`;
  const entries = lines.slice(0, LEGEND_MAX).map((line) => html`<span><i style=${{ background: `var(${line.color})` }}></i>${words(line)}</span>`);
  const hasLegend = lines.length > NAMED_MAX;
  return html`<figure class=${height > HEIGHT ? "chart panel large" : "chart panel"}>
    <figcaption><strong>${title}</strong> ${badge ? html`<small class="badge">${badge}</small>` : null}${hasLegend ? null : html`<span class="named">${entries}</span>`}</figcaption>
    <div class="plot">
      <div ref=${place} role="img" aria-label=${`${title}: ${lines.map(words).join(", ")}`}></div>
      ${pointer && plot.current ? html`<${Readout} plot=${plot.current} lines=${lines} format=${format} />` : null}
    </div>
    ${hasLegend ? html`<div class="legend">${entries}${lines.length > LEGEND_MAX ? html`<span>and ${lines.length - LEGEND_MAX} more</span>` : null}</div>` : null}
    ${children}
    ${note ? html`<small class="muted whole">${note}</small>` : null}
  </figure>`;
}
