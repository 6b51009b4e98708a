// Lines over time, or over the steps of a training. uPlot draws; colours come from the tokens, so a chart follows the theme. A sentence and a table say the same.
import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { clock, moment } from "./fmt.js";

/** @typedef {{name: string, values: number[], color: string, figure?: string, isDashed?: boolean}} Line color: name of a token; figure: shown in place of the last value */

const HEIGHT = 170;
const NAMED_MAX = 3;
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

/** Return the options for lines that have gaps, any sign, and steps in place of times. @param {any} options @param {Line[]} lines @param {(series: number | null) => void} point */
function overSteps(options, lines, point) {
  const series = lines.map((line, order) => ({
    ...options.series[order + 1], fill: undefined, spanGaps: true, dash: line.isDashed ? [5, 4] : undefined,
    points: { show: (/** @type {any} */ made) => made.data[order + 1].filter((/** @type {number | null} */ value) => value != null).length < 2 },
  }));
  const { stroke, grid, ticks, font } = options.axes[0];
  return {
    ...options, series: [{}, ...series], scales: { x: { time: false } }, axes: [{ stroke, grid, ticks, font, size: 30, space: 70 }, { ...options.axes[1], size: 56 }],
    cursor: { y: false, focus: { prox: 24 } }, hooks: { setSeries: [(/** @type {any} */ _, /** @type {number | null} */ order) => point(order)] },
  };
}

/** @param {{title: string, at: number[], lines: Line[], format: (value: number) => string, top?: number, steps?: string, note?: string}} props
 * at: microseconds since the epoch, unless `steps` names what it counts; top: the axis reaches at least so far */
export function Chart({ title, at, lines, format, top = 1, steps, note }) {
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  const plot = useRef(/** @type {any} */ (null));
  const theme = useTheme();
  const [pointed, setPointed] = useState(/** @type {number | null} */ (null));
  const data = useRef(/** @type {number[][]} */ ([]));
  data.current = [steps ? at : at.map((us) => us / 1e6), ...lines.map((line) => line.values)];
  useEffect(() => {
    const frame = /** @type {HTMLElement} */ (place.current);
    let gone = false;
    const resize = new ResizeObserver(() => plot.current?.setSize({ width: frame.clientWidth, height: HEIGHT }));
    import("../vendor/uplot.js").then(({ default: UPlot }) => {
      if (gone) return;
      const times = (/** @type {any} */ _, /** @type {number[]} */ ticks) => ticks.map((s) => (ticks[ticks.length - 1] - ticks[0] > 86_400 ? moment(s * 1e6).slice(5, 16) : clock(s * 1e6)));
      const axis = { stroke: colorOf(frame, "--muted"), grid: { stroke: colorOf(frame, "--line"), width: 1 }, ticks: { show: false }, font: "12px system-ui" };
      const series = lines.map((line) => ({ label: line.name, stroke: colorOf(frame, line.color), fill: colorOf(frame, line.color).replace(/^rgb\((.*)\)$/, "rgba($1, 0.1)"), width: 1.5, points: { show: (/** @type {any} */ made) => made.data[0].length < 2 }, value: (/** @type {any} */ _, /** @type {number | null} */ value) => (value == null ? "–" : format(value)) }));
      const options = {
        width: frame.clientWidth, height: HEIGHT, series: [{}, ...series], legend: { show: false }, cursor: { y: false },
        axes: [{ ...axis, values: times, space: 80, size: 30, incrs: STEPS_S }, { ...axis, size: 48, values: (/** @type {any} */ _, /** @type {number[]} */ ticks) => ticks.map(format) }],
        scales: { y: { range: (/** @type {any} */ _, /** @type {number} */ low, /** @type {number} */ high) => [0, Math.max(high * 1.1, top)] } },
      };
      plot.current = new UPlot(steps ? overSteps(options, lines, setPointed) : options, data.current, frame);
      resize.observe(frame);
    });
    return () => ((gone = true), resize.disconnect(), plot.current?.destroy(), (plot.current = null));
  }, [theme, lines.map((line) => `${line.color} ${line.isDashed}`).join()]);
  useEffect(() => plot.current?.setData(data.current), [at.at(-1), at.length, steps && at]);
  const words = (/** @type {Line} */ line) => `${line.name} ${line.figure ?? format(line.values.at(-1) ?? 0)}`;
  // Among many lines, the caption names the one under the pointer.
  const named = lines.length > NAMED_MAX ? lines.filter((_, order) => order + 1 === pointed) : lines;
  return html`<figure class="chart panel">
    <figcaption><strong>${title}</strong> ${named.map((line) => html`<span><i style=${{ background: `var(${line.color})` }}></i>${words(line)}</span>`)}</figcaption>
    <div ref=${place} role="img" aria-label=${`${title}: ${lines.map(words).join(", ")}`}></div>
    ${note ? html`<small class="muted whole">${note}</small>` : null}
  </figure>`;
}
