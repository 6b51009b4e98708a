// A chat with a served model. It lasts while the page is open, and answers are plain text.
import { html, useEffect, useRef, useState } from "../../vendor/preact.js";
import { useForm } from "../../lib/form.js";
import { Failure } from "../../lib/page.js";
import { refusal } from "../../lib/session.js";
import { answerOf } from "./chat_stream.js";

/** A model may have to wait in the queue, and then load for many minutes. */
const ANSWER_MS = 3_600_000;

/** @typedef {{prompt: string, answer: string, reasoning: string, note: string}} Turn */

/** @param {api.ServedModelInfo} model */
const titleOf = ({ id, environment }) => (environment === "main" ? id : `${id} (${environment})`);

function useChat() {
  const [turns, setTurns] = useState(/** @type {Turn[]} */ ([]));
  const [error, setError] = useState(/** @type {unknown} */ (null));
  const [isAsking, setAsking] = useState(false);
  const asking = useRef(new AbortController());
  const stop = () => asking.current.abort();
  useEffect(() => stop, []);

  /**
   * Return whether the model has answered. A prompt without an answer is no part of the chat.
   * @param {api.ServedModelInfo} model @param {string} text
   */
  async function ask(model, text) {
    asking.current = new AbortController();
    const signal = AbortSignal.any([asking.current.signal, AbortSignal.timeout(ANSWER_MS)]);
    const earlier = turns.map(({ prompt, answer }) => ({ prompt, answer }));
    const turn = { prompt: text, answer: "", reasoning: "", note: "" };
    setTurns([...turns, turn]);
    setError(null);
    setAsking(true);
    try {
      for await (const { delta, finish_reason } of answerOf(model, text, earlier, signal)) {
        turn.answer += delta?.content ?? "";
        turn.reasoning += delta?.reasoning ?? delta?.reasoning_content ?? "";
        if (finish_reason === "length") turn.note = "The answer ends at the model's length limit.";
        setTurns([...turns, turn]);
      }
    } catch (raised) {
      if (asking.current.signal.aborted) turn.note = "Stopped.";
      else setError(signal.aborted ? new Error("the answer took more than an hour") : raised);
      stop();
    }
    const hasAnswer = !!(turn.answer || turn.reasoning);
    setTurns(hasAnswer ? [...turns, turn] : turns);
    setAsking(false);
    return hasAnswer;
  }

  function forget() {
    setTurns([]);
    setError(null);
  }
  return { turns, error, isAsking, ask, stop, forget };
}

/** @param {Turn} turn */
const drawTurn = ({ prompt, answer, reasoning, note }) => html`
  <p class="prompt">${prompt}</p>
  ${reasoning && html`<pre class="text muted">${reasoning}</pre>`}
  ${answer && html`<pre class="text answer">${answer}</pre>`}
  ${note && html`<p class="muted">${note}</p>`}`;

/** @param {{models: api.ServedModelInfo[]}} props */
export function TryModel({ models }) {
  const { values, field, set } = useForm({ model: titleOf(models[0]), prompt: "" });
  const { turns, error, isAsking, ask, stop, forget } = useChat();
  const model = models.find((each) => titleOf(each) === values.model);
  const obstacle = refusal("user") || (model ? "" : "choose a model");
  const isAwake = model?.state === "ready" || model?.state === "busy";
  const waiting = isAwake ? "Waiting for the answer." : "The model starts, which can take minutes.";
  const isWaiting = isAsking && !turns.at(-1)?.answer && !turns.at(-1)?.reasoning;
  /** @param {Event} event */
  async function submit(event) {
    event.preventDefault();
    if (!model || isAsking) return;
    const { prompt } = values;
    set("prompt", "");
    if (!(await ask(model, prompt))) set("prompt", prompt);
  }
  return html`<div class="panel try">
    <div role="log" aria-label="Chat">${turns.map(drawTurn)}</div>
    ${error && html`<${Failure} error=${error} />`}
    <form onSubmit=${submit}>
      <label>Model <select disabled=${isAsking} ...${field("model")}>
        ${models.map(titleOf).map((title) => html`<option value=${title}>${title}</option>`)}
      </select></label>
      <label>Prompt <textarea required rows="3" ...${field("prompt")} /></label>
      <button class="primary" disabled=${isAsking || !!obstacle} title=${obstacle}>Send</button>
      ${isAsking && html`<button type="button" onClick=${stop}>Stop</button>`}
      ${
        !isAsking &&
        turns.length > 0 &&
        html`<button type="button" onClick=${forget}>New chat</button>`
      }
      <span class="muted" role="status">${isWaiting && waiting}</span>
    </form>
  </div>`;
}
