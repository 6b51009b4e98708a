// Lines over time. uPlot draws; colours come from the tokens, so a chart follows the theme. A sentence and a table say the same.
import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { clock, moment } from "./fmt.js";

/** @typedef {{name: string, values: number[], color: string, figure?: string}} Line color: name of a token; figure: shown in place of the last value */

const HEIGHT = 170;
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

/** @param {{title: string, at: number[], lines: Line[], format: (value: number) => string, top?: number}} props at: microseconds since the epoch; top: the axis reaches at least so far */
export function Chart({ title, at, lines, format, top = 1 }) {
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  const plot = useRef(/** @type {any} */ (null));
  const theme = useTheme();
  const data = [at.map((us) => us / 1e6), ...lines.map((line) => line.values)];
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
      plot.current = new UPlot(options, data, frame);
      resize.observe(frame);
    });
    return () => ((gone = true), resize.disconnect(), plot.current?.destroy(), (plot.current = null));
  }, [theme, lines.length]);
  useEffect(() => plot.current?.setData(data), [at.at(-1), at.length]);
  const words = (/** @type {Line} */ line) => `${line.name} ${line.figure ?? format(line.values.at(-1) ?? 0)}`;
  return html`<figure class="chart panel">
    <figcaption><strong>${title}</strong> ${lines.map((line) => html`<span><i style=${{ background: `var(${line.color})` }}></i>${words(line)}</span>`)}</figcaption>
    <div ref=${place} role="img" aria-label=${`${title}: ${lines.map(words).join(", ")}`}></div>
  </figure>`;
}
