// Sends one prompt to a served model, and reads the server-sent events of its answer.
import { APIError } from "../../lib/api.js";

/** @typedef {{content?: string, reasoning?: string, reasoning_content?: string}} Delta */
/** @typedef {{delta?: Delta, finish_reason?: string}} Choice */

/**
 * Turn a refusal by the API or by the model's engine into an error.
 * @param {Response} response
 */
async function refusalOf(response) {
  const body = await response.json().catch(() => null);
  if (response.headers.get("Content-Type")?.includes("problem+json")) return new APIError(body);
  const message = body?.error?.message ?? body?.message ?? body?.detail;
  return new Error(`the engine answered ${response.status}${message ? `: ${message}` : ""}`);
}

/**
 * Yield the pieces of the answer. An answer that breaks off ends with an error.
 * @param {api.ServedModelInfo} model
 * @param {string} prompt
 * @param {{prompt: string, answer: string}[]} earlier The turns of the chat so far.
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<Choice>}
 */
export async function* answerOf(model, prompt, earlier, signal) {
  const response = await fetch("/api/v1/models/chat", {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ model: model.id, environment: model.environment, prompt, earlier }),
    signal,
  });
  if (!response.ok || !response.body) throw await refusalOf(response);
  if (response.headers.get("Content-Type")?.includes("json")) {
    const [whole] = (await response.json()).choices; // This engine does not stream.
    yield { ...whole, delta: whole.message };
    return;
  }
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  let isComplete = false;
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    const lines = (rest + read.value).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines.filter((each) => each.startsWith("data:"))) {
      const data = line.slice("data:".length).trim();
      /** @type {{choices?: Choice[], error?: {message?: string}}} */
      const event = data === "[DONE]" ? {} : JSON.parse(data);
      if (event.error) throw new Error(event.error.message ?? JSON.stringify(event.error));
      isComplete ||= data === "[DONE]" || !!event.choices?.[0]?.finish_reason;
      if (event.choices?.length) yield event.choices[0];
    }
  }
  if (!isComplete) throw new Error("the answer broke off");
}
