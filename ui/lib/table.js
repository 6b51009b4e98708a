// Tables: sorted by their headers, filtered by words, drawn only where they are seen.
import { html, signal, useEffect, useLayoutEffect, useMemo, useRef, useState } from "../vendor/preact.js";
import { query, setQuery } from "./router.js";
import { ofOwner, OwnerFilter } from "./owners.js";
import { Empty, Loaded } from "./page.js";

const ROW_PX = 41;
/** So many rows are seen at once: nobody filters them. */
const FEW = 10;
const MARGIN = 20;
const STACKED_AT_ONCE = 200;
const STACKED_COLUMNS_MAX = 6;

const NARROW = matchMedia("(max-width: 760px)");
const isNarrow = signal(NARROW.matches);
NARROW.addEventListener("change", () => (isNarrow.value = NARROW.matches));
const windowWidth = signal(innerWidth);
addEventListener("resize", () => (windowWidth.value = innerWidth));

/**
 * @template T
 * @typedef {{name: string, of: (row: T) => any, by?: (row: T) => string | number, right?: boolean, grow?: boolean, silent?: boolean, wide?: boolean, below?: boolean}} Column
 * of: what the cell shows; by: what it is sorted and searched by (none: neither); silent: its name is for screen readers; wide: left out on narrow screens;
 * below: on narrow screens it gets a line of its own below the row, and is never cut
 */

/** The column of all that has owners; what has none is everybody's. A list with it can be searched by user. @type {Column<any>} */
export const OWNER = { name: "Owner", wide: true, by: (row) => row.owner ?? "", of: (row) => row.owner || "–" };

/**
 * A list from the API with its filter.
 * @param {{
 *   resource: import("./live.js").Shown, columns: Column<any>[], name: string, empty: any,
 *   filters?: any, id?: (row: any) => string, rows?: (data: any) => any[], caption?: string,
 * }} props name: for the address; empty: drawn when there is nothing at all
 */
export function List({ resource, columns, name, empty, filters, id, rows = (data) => data.items }) {
  const search = query(`${name}.q`);
  return html`<${Loaded} of=${resource}>${(/** @type {any} */ data) => {
    const all = rows(data);
    if (!all.length) return empty;
    const isLong = all.length > FEW || search;
    const hasOwners = columns.some((each) => each.name === OWNER.name && each.of === OWNER.of);
    return html`${isLong || filters || hasOwners ? html`<div class="toolbar">
        ${isLong ? html`<input type="search" placeholder=${`Filter ${name}`} aria-label=${`Filter ${name}`} value=${search}
          onInput=${(/** @type {any} */ e) => setQuery({ [`${name}.q`]: e.target.value })} />` : null}
        ${hasOwners ? html`<${OwnerFilter} />` : null}${filters}
      </div>` : null}
      <${Table} rows=${hasOwners ? ofOwner(all) : all} columns=${columns} name=${name} id=${id} search=${search} />`;
  }}<//>`;
}

/** @param {{rows: any[], columns: Column<any>[], name: string, id?: (row: any) => string, search?: string, rowPx?: number}} props rowPx: what the style sheet makes the height of a row */
export function Table({ rows, columns, name, id = (row) => row.id, search = "", rowPx = ROW_PX }) {
  const [by, direction] = query(`${name}.sort`).split(/:(?=[^:]*$)/);
  const shown = useMemo(() => {
    const words = search.toLowerCase().split(/\s+/).filter(Boolean);
    const text = (/** @type {any} */ row) => columns.map((each) => each.by?.(row) ?? "").join(" ").toLowerCase();
    const left = words.length ? rows.filter((row) => words.every((word) => text(row).includes(word))) : rows;
    const column = columns.find((each) => each.name === by);
    if (!column?.by) return left;
    const sign = direction === "down" ? -1 : 1;
    const value = column.by;
    // A row without a number comes last in both directions.
    const lacks = (/** @type {any} */ row) => Number(Number.isNaN(value(row)));
    return [...left].sort((a, b) => lacks(a) - lacks(b) || (value(a) < value(b) ? -sign : value(a) > value(b) ? sign : 0));
  }, [rows, search, by, direction]);
  const body = useRef(/** @type {HTMLElement | null} */ (null));
  const frame = useRef(/** @type {HTMLElement | null} */ (null));
  const fit = useFit(frame, columns, shown);
  const seen = useWindow(body, shown.length, rowPx);
  const [stackedMax, setStackedMax] = useState(STACKED_AT_ONCE);
  // Stacked rows differ in height, so their positions cannot be computed.
  const [first, last] = fit === "stacked" ? [0, Math.min(shown.length, stackedMax)] : seen;
  /** @param {string} column */
  const sort = (column) => setQuery({ [`${name}.sort`]: by !== column ? `${column}:up` : direction === "up" ? `${column}:down` : null });
  if (!shown.length) return html`<${Empty} title="Nothing fits this filter" />`;
  return html`<div ref=${frame} class="table-frame" tabindex="0" role="region" aria-label=${name}><table class=${fit} aria-rowcount=${shown.length + 1}>
    <thead><tr>${columns.map((each) => html`<th class=${cell(each)} aria-sort=${!each.by || each.name !== by ? null : direction === "up" ? "ascending" : "descending"}>
      ${each.silent ? html`<span class="unseen">${each.name}</span>` : each.by ? html`<button onClick=${() => sort(each.name)}>${each.name}${each.name === by ? (direction === "up" ? " ↑" : " ↓") : ""}</button>` : each.name}
    </th>`)}</tr></thead>
    <tbody ref=${body}>
      ${first ? html`<tr aria-hidden="true" style=${{ height: `${first * rowPx}px` }}></tr>` : null}
      ${shown.slice(first, last).map((row, at) => html`<tr key=${id(row)} aria-rowindex=${first + at + 2}>${cellsOf(row, columns)}</tr>`)}
      ${last < shown.length && fit !== "stacked" ? html`<tr aria-hidden="true" style=${{ height: `${(shown.length - last) * rowPx}px` }}></tr>` : null}
    </tbody>
  </table></div>
  ${last < shown.length && fit === "stacked" && html`<p><button onClick=${() => setStackedMax(last + STACKED_AT_ONCE)}>Show more rows</button></p>`}`;
}

/**
 * Return how a table is laid out, so that no button lies beyond its edge, however long its names are. One that is too wide
 * first cuts its texts ("tight"), and then gives each row several lines ("stacked"). A table of figures scrolls sideways instead.
 * @param {{current: HTMLElement | null}} frame @param {Pick<Column<never>, "below" | "silent" | "wide">[]} columns @param {unknown[]} rows
 */
function useFit(frame, columns, rows) {
  const [fitted, setFitted] = useState({ width: 0, step: 0 });
  const hasBelow = columns.some((each) => each.below);
  const areFew = isNarrow.value && columns.filter((each) => !each.wide).length <= STACKED_COLUMNS_MAX;
  const canStack = hasBelow || areFew || columns.some((each) => each.silent);
  const steps = hasBelow && isNarrow.value ? ["stacked"] : ["", "tight", ...(canStack ? ["stacked"] : [])];
  const step = fitted.width === windowWidth.value ? Math.min(fitted.step, steps.length - 1) : 0;
  useLayoutEffect(() => {
    const place = frame.current;
    if (!place || step === steps.length - 1) return;
    const look = () => place.scrollWidth > place.clientWidth + 1 && setFitted({ width: windowWidth.peek(), step: step + 1 });
    // Cells that load their own data grow later.
    const watch = new ResizeObserver(look);
    watch.observe(/** @type {Element} */ (place.firstElementChild));
    return () => watch.disconnect();
  }, [step, steps.length, windowWidth.value, rows.length > 0]);
  return steps[step];
}

/** What was drawn for a row. @type {WeakMap<object, {columns: Column<any>[], cells: any[]}>} */
const drawn = new WeakMap();

/** The same objects while row and columns are the same: then nothing is compared or drawn. @param {any} row @param {Column<any>[]} columns */
function cellsOf(row, columns) {
  let known = drawn.get(row);
  if (known?.columns !== columns) drawn.set(row, (known = { columns, cells: columns.map((each) => html`<td key=${each.name} class=${cell(each)}>${each.of(row)}</td>`) }));
  return known.cells;
}

/** @param {Column<any>} column */
const cell = (column) => `${column.right ? "right" : ""} ${column.grow ? "grow" : ""} ${column.wide ? "wide" : ""} ${column.below || column.name === "Actions" ? "below" : ""}`;

/** Which rows can be seen, with some around them. @param {{current: HTMLElement | null}} body @param {number} count @param {number} rowPx */
function useWindow(body, count, rowPx) {
  const [range, setRange] = useState([0, Math.min(count, 80)]);
  useEffect(() => {
    const look = () => {
      const top = body.current?.getBoundingClientRect().top ?? 0;
      const first = Math.max(0, Math.floor(-top / rowPx) - MARGIN);
      const last = Math.min(count, Math.ceil((innerHeight - top) / rowPx) + MARGIN);
      setRange((old) => (old[0] === first && old[1] === last ? old : [first, Math.max(first, last)]));
    };
    look();
    addEventListener("scroll", look, { passive: true });
    addEventListener("resize", look);
    return () => (removeEventListener("scroll", look), removeEventListener("resize", look));
  }, [count]);
  return count <= 100 ? [0, count] : range;
}
