// A shell in a container: the exec route's WebSocket, drawn by xterm.js, which is loaded only here.
import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { socketURL } from "./api.js";

const SHELL = ["/bin/sh", "-c", "command -v bash >/dev/null && exec bash -l || exec sh -l"];

/** @param {{path: string, request?: object}} props path of an exec route below /api/v1 */
export function Terminal({ path, request = {} }) {
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  const [ended, setEnded] = useState("");
  const [round, setRound] = useState(0);
  useEffect(() => {
    let close = () => {};
    let gone = false;
    open(/** @type {HTMLElement} */ (place.current), path, request, (text) => !gone && setEnded(text)).then((end) => (gone ? end() : (close = end)));
    return () => ((gone = true), close());
  }, [path, round]);
  const again = () => (setEnded(""), setRound(round + 1));
  return html`<div class="terminal" ref=${place}></div>
    ${ended ? html`<p class="muted" role="status">${ended} <button class="quiet" onClick=${again}>Open again</button></p>` : null}`;
}

/** @param {HTMLElement} place @param {string} path @param {object} request @param {(text: string) => void} end */
async function open(place, path, request, end) {
  const { Terminal: XTerm, FitAddon } = await import("../vendor/xterm.js");
  if (!document.querySelector("link[data-xterm]")) {
    const style = Object.assign(document.createElement("link"), { rel: "stylesheet", href: new URL("../vendor/xterm.css", import.meta.url).href });
    style.dataset.xterm = "";
    document.head.append(style);
  }
  const terminal = new XTerm({ fontSize: 13, scrollback: 10_000, screenReaderMode: true, fontFamily: "ui-monospace, monospace", theme: { background: "#131416" } });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(place);
  fit.fit();
  const socket = new WebSocket(socketURL(path));
  socket.binaryType = "arraybuffer";
  const text = new TextEncoder();
  /** @type {(string | Uint8Array<ArrayBuffer>)[]} What is typed while the socket connects. A command without its first letters would be another command. */
  const early = [];
  const send = (/** @type {string | Uint8Array<ArrayBuffer>} */ message) => (socket.readyState === WebSocket.CONNECTING ? early.push(message) : socket.readyState === WebSocket.OPEN && socket.send(message));
  socket.onopen = () => {
    socket.send(JSON.stringify({ args: SHELL, tty: true, rows: terminal.rows, columns: terminal.cols, env: { TERM: "xterm-256color" }, ...request }));
    early.splice(0).forEach(send);
    terminal.focus();
  };
  socket.onmessage = ({ data }) => {
    if (typeof data !== "string") return terminal.write(new Uint8Array(data, 1));
    const { exit_code, problem } = JSON.parse(data);
    end(problem ? problem.detail : `The shell ended with status ${exit_code}.`);
  };
  socket.onclose = () => end("The connection is closed.");
  terminal.onData((/** @type {string} */ typed) => send(new Uint8Array([0, ...text.encode(typed)])));
  terminal.onResize((/** @type {any} */ { rows, cols }) => socket.readyState === WebSocket.OPEN && socket.send(JSON.stringify({ resize: [rows, cols] })));
  const watch = new ResizeObserver(() => fit.fit());
  watch.observe(place);
  return () => (watch.disconnect(), (socket.onclose = null), socket.close(), terminal.dispose());
}
