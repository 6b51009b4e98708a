// Log lines of anything, as they come, and as far back as they go. Everything is text: no escape sequence or tag of a user
// takes effect. Lines are drawn in blocks, which are laid out only where they are seen: a million may pass by.
import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { APIError, problemOf } from "./api.js";
import { digits, moment } from "./fmt.js";

const PAGE = 1_000;
const BLOCK = 200;
const AGAIN_MS = 1_000;
const BLOCKS_MAX = 60;
const DRAWN_AT_ONCE = 6;
const DRAW_MS = 100;
const TYPING_MS = 300;
// CSI sequences, OSC strings, other escapes and control characters (ECMA-48); a tab stays.
const CONTROLS = /\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)?|\x1b[ -~]?|[\x00-\x08\x0b-\x1f\x7f-\x9f]/g;

/** What a terminal would show in the end: progress bars write over their line. @param {string} text */
export const plain = (text) => text.slice(text.replace(/\r+$/, "").lastIndexOf("\r") + 1).replace(CONTROLS, "");

/** @typedef {{at_us: number, container_id: string, stream: string, text: string, call_id?: string | null, function?: string, input?: number, rank?: number}} Line */

/** Lines in blocks; a block that did not change is not drawn again. */
export class Lines {
  constructor() {
    this.blocks = /** @type {{id: number, lines: Line[], drawn: any}[]} */ ([]);
    this.count = 0;
    this.next = 0;
  }

  get first() {
    return this.blocks[0]?.lines[0];
  }

  /** At the end; the oldest are let go. @param {Line} line */
  add(line) {
    let last = this.blocks.at(-1);
    if (!last || last.lines.length >= BLOCK) this.blocks.push((last = { id: this.next++, lines: [], drawn: null }));
    last.lines.push(line);
    last.drawn = null;
    this.count++;
    if (this.blocks.length > BLOCKS_MAX) this.count -= /** @type {any} */ (this.blocks.shift()).lines.length;
  }

  /** A page that ends with the lines of the moment of the first one here: those are known. @param {Line[]} lines */
  before(lines) {
    const at = this.first?.at_us;
    let known = 0;
    for (const block of this.blocks) for (const line of block.lines) if (line.at_us === at) known++;
    const earlier = lines.slice(0, lines.length - Math.min(known, lines.length));
    for (let end = earlier.length; end > 0; end -= BLOCK) this.blocks.unshift({ id: this.next++, lines: earlier.slice(Math.max(0, end - BLOCK), end), drawn: null });
    this.count += earlier.length;
    return earlier.length;
  }
}

/** @param {{of: string, ofTasks?: boolean, ranks?: number}} props of: id of an app, call, job, container or build; ofTasks: lines name their task; ranks: of a gang */
export function LogView({ of, ofTasks, ranks = 0 }) {
  const lines = useRef(new Lines());
  const frame = useRef(/** @type {HTMLElement | null} */ (null));
  const [, redraw] = useState(0);
  const [typed, setTyped] = useState("");
  const [text, setText] = useState("");
  const [problem, setProblem] = useState("");
  const [follow, setFollow] = useState(true);
  const [older, setOlder] = useState("more");
  const [round, setRound] = useState(0);
  const [rank, setRank] = useState("");
  const address = (/** @type {Record<string, string | number>} */ more) => `/api/v1/logs/${encodeURIComponent(of)}?${new URLSearchParams({ tail: String(PAGE), ...(text && { text }), ...(rank && { rank }), ...more })}`;
  useEffect(() => {
    const timer = setTimeout(() => setText(typed), TYPING_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  useEffect(() => {
    const stop = new AbortController();
    const mine = (lines.current = new Lines());
    let timer = 0;
    const draw = () => (timer ||= setTimeout(() => ((timer = 0), redraw((n) => n + 1)), DRAW_MS));
    setProblem("");
    setOlder("more");
    followLog(address, stop.signal, (line) => (mine.add(line), draw())).then(draw, (error) => stop.signal.aborted || setProblem(error.message));
    return () => (stop.abort(), clearTimeout(timer));
  }, [of, text, rank, round]);
  useEffect(() => {
    if (follow && frame.current) frame.current.scrollTop = frame.current.scrollHeight;
  });
  const earlier = async () => {
    const [mine, place] = [lines.current, /** @type {HTMLElement} */ (frame.current)];
    if (older !== "more" || !mine.first) return;
    setOlder("busy");
    const page = /** @type {Line[]} */ ([]);
    await read(address({ until_us: mine.first.at_us }), AbortSignal.timeout(60_000), (line) => page.push(line)).catch((error) => setProblem(error.message));
    const height = place.scrollHeight;
    const added = mine.before(page);
    setFollow(false);
    setOlder(added && mine.blocks.length <= BLOCKS_MAX ? "more" : added ? "full" : "none");
    // What was seen stays where it was.
    requestAnimationFrame(() => (place.scrollTop += place.scrollHeight - height));
  };
  const onScroll = () => {
    const at = frame.current;
    if (!at) return;
    setFollow(at.scrollHeight - at.scrollTop - at.clientHeight < 40);
    if (at.scrollTop < 80 && at.scrollHeight > at.clientHeight) earlier();
  };
  const shown = lines.current;
  // In a flood the newest blocks come first; the others follow when it is over.
  const later = new Set(shown.blocks.filter((block) => !block.drawn).slice(0, -DRAWN_AT_ONCE));
  useEffect(() => {
    const timer = later.size ? setTimeout(() => redraw((n) => n + 1), DRAW_MS) : 0;
    return () => clearTimeout(timer);
  });
  const named = of.startsWith("ap-");
  // A call's log also has the lines of its nested calls.
  const functionOf = (/** @type {Line} */ line) => (line.function && (named || (of.startsWith("fc-") && !line.call_id?.startsWith(of))) ? html`<i>${line.function}</i>` : null);
  return html`<section class="logs" aria-label="Log">
    <div class="toolbar">
      <input type="search" placeholder="Search the whole log" aria-label="Search the whole log" value=${typed} onInput=${(/** @type {any} */ e) => setTyped(e.target.value)} />
      ${ranks > 1 ? html`<select aria-label="Rank" onChange=${(/** @type {any} */ e) => setRank(e.target.value)}><option value="">All ranks</option>
        ${Array.from({ length: ranks }, (_, each) => html`<option value=${each}>Rank ${each}</option>`)}</select>` : null}
      <span class="muted">${digits(shown.count)} lines${follow ? ", following" : ""}</span>
      ${follow ? null : html`<button class="quiet" onClick=${() => (setFollow(true), older === "full" && setRound(round + 1))}>Jump to the newest</button>`}
      <a class="button" href=${`/api/v1/logs/${encodeURIComponent(of)}?format=text&tail=1000000`} download=${`${of}.log`}>Download the log</a>
    </div>
    <div class="lines" ref=${frame} onScroll=${onScroll} tabindex="0" role="log">
      ${problem ? html`<p class="muted">${problem}</p>` : !shown.count ? html`<p class="muted">No lines ${text ? "with this" : "yet"}</p>` : null}
      ${older === "busy" ? html`<p class="muted">Reading earlier lines</p>` : null}
      ${shown.blocks.filter((block) => !later.has(block)).map((block) => (block.drawn ??= html`<div key=${block.id} class="block">${block.lines.map((line) => html`<div class=${line.stream}><time>${moment(line.at_us).slice(11)}</time>${named ? html`<i>${line.container_id.slice(-4)}</i>` : ofTasks && line.input != null ? html`<i>${line.input}</i>` : null}${functionOf(line)}${line.rank != null ? html`<i>rank ${line.rank}</i>` : null}<span>${plain(line.text)}</span></div>`)}</div>`))}
    </div>
  </section>`;
}

/** @param {string} address @param {AbortSignal} signal @param {(line: Line) => void} take */
async function read(address, signal, take) {
  const response = await fetch(address, { signal });
  if (!response.ok) throw new APIError(await problemOf(response));
  const reader = /** @type {ReadableStream<Uint8Array>} */ (response.body).pipeThrough(/** @type {any} */ (new TextDecoderStream())).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    const parts = (rest + value).split("\n");
    rest = parts.pop() ?? "";
    for (const part of parts) if (part) take(JSON.parse(part));
    // What has arrived already would all be read in one task, while the page stands still.
    if (parts.length > PAGE) await new Promise((done) => setTimeout(done));
  }
}

/**
 * Read to the log's end; after the loss of the host or the leader, go on behind the last line.
 * @param {(more: Record<string, number>) => string} address @param {AbortSignal} signal @param {(line: any) => void} take
 */
async function followLog(address, signal, take) {
  let latest = 0;
  for (;;) {
    try {
      return await read(address({ follow: 1, ...(latest && { since_us: latest + 1, resumed: 1 }) }), signal, (line) => ((latest = line.at_us), take(line)));
    } catch (/** @type {any} */ error) {
      if (signal.aborted || error.status <= 500) throw error;
      await new Promise((done) => setTimeout(done, AGAIN_MS));
    }
  }
}
