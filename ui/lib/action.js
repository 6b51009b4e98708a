// Everything that a person does goes through here: a button, a dialog that names what will happen,
// one request, and the news. ui/DESIGN.md says what this guarantees to every page.
import { html, signal, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { asAPIError, change, isOutcomeUnknown, newKey, pause, toastError } from "./api.js";
import { errorInWords, fieldOfError, FormContext, Refused, useForm } from "./form.js";
import { changed, lost, renewShown, useResource } from "./live.js";
import { showNotes } from "./notices.js";
import { Loaded } from "./page.js";
import { address, go } from "./router.js";
import { refusal } from "./session.js";
import { toast } from "./toast.js";

/** @typedef {import("./form.js").Form} Form */
/** @template T @typedef {T | ((form: Form) => T)} OfForm */
/** @typedef {Awaited<ReturnType<typeof change>>} Reply */

/**
 * @typedef {object} Attempt What `run` gets.
 * @property {Form} form
 * @property {string} key It stays the same when the person tries again.
 * @property {AbortSignal} signal It fires at Back.
 * @property {(method: string, path: string, body?: unknown) => Promise<Reply>} send
 * @property {(text: string) => void} tell Says what takes so long.
 */

/**
 * @typedef {object} ActionProps
 * @property {string} text The text of the button.
 * @property {string} [what] The title of the dialog. Without it, no question is asked.
 * @property {unknown} [consequence]
 * @property {string} [effects] The route that lists what the action would do to work.
 * @property {import("./form.js").Values} [fields] The present values of the dialog's fields.
 * @property {OfForm<unknown>} [children] The fields.
 * @property {boolean} [needsChange] The form is sent only if a field was changed.
 * @property {unknown} [seen] What else the person relies on. If it changes, nothing is sent.
 * @property {string} [typed] It must be typed to confirm.
 * @property {string} [method]
 * @property {OfForm<string>} [path]
 * @property {(form: Form) => unknown} [body] It may return a promise.
 * @property {(attempt: Attempt) => Promise<Reply>} [run] It replaces method, path and body.
 * @property {OfForm<string>} [command] The `hostctl` command that does the same.
 * @property {OfForm<string>} [done] The news.
 * @property {(reply: Reply) => void} [after]
 * @property {(reply: Reply) => string} [opens] The page that follows, unless the person has left.
 * @property {string} [needs] The least role that may do it, by default user.
 * @property {string} [disabled] Why it cannot be done now.
 * @property {boolean} [danger]
 */

/**
 * The open dialog. It is drawn apart from its button, so it neither vanishes with a row nor turns
 * into the action that takes the button's place.
 * @typedef {{button: object, key: string, props: ActionProps, isOutdated: boolean}} Question
 */
const question = signal(/** @type {Question | null} */ (null));

const OUTDATED = "This has changed since you opened it. Go back to see how it is now.";
const UNKNOWN = "The host may have made the change, or may still make it. Trying again is safe.";

// The second click of a double click would hit whatever has taken the first one's place.
document.addEventListener(
  "click",
  (event) => {
    const target = /** @type {Element} */ (event.target);
    if (event.detail < 2 || !target.closest?.("[data-once], form button, dialog button")) return;
    event.preventDefault();
    event.stopPropagation();
  },
  { capture: true },
);

/** Say why this person can change nothing now, or return "". @param {string} role */
export const obstacleTo = (role) =>
  refusal(role) || (lost.value && `${lost.value}: nothing can be changed`);

/** @param {ActionProps} props */
const obstacleOf = (props) => props.disabled || obstacleTo(props.needs ?? "user");

/** @template T @param {OfForm<T>} given @param {Form} form @returns {T} */
const valueOf = (given, form) => (given instanceof Function ? given(form) : given);

/** Return what a person has agreed to by opening an action. @param {ActionProps} props */
const basisOf = ({ text, what, method, path, fields, seen }) =>
  JSON.stringify([text, what, method, path, fields, seen]);

/**
 * Tell a button's dialog how things are now.
 * @param {object} button
 * @param {ActionProps} [props]
 */
function update(button, props) {
  const open = question.peek();
  if (open?.button !== button) return;
  const isSame = props && basisOf(props) === basisOf(open.props);
  question.value = { ...open, props: isSame ? props : open.props, isOutdated: !isSame };
}

/** @param {ActionProps} props */
export function Action(props) {
  const button = useRef({ key: "", isBusy: false }).current;
  const [isBusy, setBusy] = useState(false);
  const form = useForm({});
  useLayoutEffect(() => update(button, props));
  useLayoutEffect(() => () => update(button), []);

  async function click() {
    if (props.what) {
      question.value = { button, key: newKey(), props, isOutdated: false };
      return;
    }
    if (button.isBusy) return;
    setBusy((button.isBusy = true));
    button.key ||= newKey();
    try {
      await perform(props, { form, key: button.key, signal: new AbortController().signal });
      button.key = "";
    } catch (thrown) {
      const error = asAPIError(thrown);
      if (isOutcomeUnknown(error)) error.hint = UNKNOWN;
      else button.key = "";
      toastError(error);
    }
    setBusy((button.isBusy = false));
  }

  const obstacle = obstacleOf(props);
  // A request such as a workspace's start lasts, and meanwhile the button may come to open a
  // dialog.
  const isOff = !!obstacle || (isBusy && !props.what);
  return html`<button data-once class=${props.danger ? "danger" : ""} disabled=${isOff}
    title=${obstacle} onClick=${click}>${props.text}</button>`;
}

/**
 * Make the requests of an action, and tell the news.
 * @param {ActionProps} props
 * @param {Pick<Attempt, "form" | "key" | "signal"> & Partial<Attempt>} attempt
 */
async function perform(props, attempt) {
  const { form, key, signal, tell = () => {} } = attempt;
  const { send = (method, path, body) => change(method, path, body, key) } = attempt;
  const reply = props.run
    ? await props.run({ form, key, signal, send, tell })
    : await send(props.method ?? "POST", valueOf(props.path ?? "", form), await props.body?.(form));
  if (props.done) toast(valueOf(props.done, form));
  showNotes(reply?.notes ?? []);
  props.after?.(reply);
  if (props.opens && !signal.aborted) go(props.opens(reply));
  changed(["state", "work"]);
}

export function OpenQuestion() {
  const open = question.value;
  return open && html`<${Dialog} key=${open.key} open=${open} />`;
}

/**
 * Return the stage of a dialog's request, and the function that sends it.
 * @param {Question} open @param {Form} form @param {AbortSignal} signal @param {() => void} close
 */
function useSubmission({ key, props }, form, signal, close) {
  /** @typedef {"editing" | "preparing" | "sent" | "unknown"} Stage */
  const [stage, setStage] = useState(/** @type {Stage} */ ("editing"));
  const [status, tell] = useState("");
  const isBusy = useRef(false);

  async function submit() {
    if (isBusy.current) return;
    isBusy.current = true;
    // Once a request has gone unanswered, only an answer to it can say what has happened.
    let isUnanswered = stage === "unknown";
    /** @type {Attempt["send"]} */
    const send = async (method, path, body) => {
      await renewShown();
      await pause(0); // The buttons are drawn anew, and tell their dialog.
      signal.throwIfAborted();
      if (question.peek()?.isOutdated) throw new DOMException(OUTDATED, "AbortError");
      tell("");
      setStage("sent");
      isUnanswered = true;
      const reply = await change(method, path, body, key);
      isUnanswered = false;
      return reply;
    };
    setStage("preparing");
    form.setError(null);
    try {
      if (props.needsChange && !form.changed.length) throw new Error("Nothing was changed");
      await perform(props, { form, key, signal, send, tell });
      return close();
    } catch (thrown) {
      const error = asAPIError(thrown);
      const isWithheld = thrown instanceof DOMException && thrown.name === "AbortError";
      if (!isWithheld && signal.aborted) toastError(error);
      if (!isWithheld) form.setError(error);
      setStage(isUnanswered && (isWithheld || isOutcomeUnknown(error)) ? "unknown" : "editing");
    }
    tell("");
    isBusy.current = false;
  }
  return { stage, status, submit };
}

/** @param {{open: Question}} props */
function Dialog({ open }) {
  const { props, isOutdated } = open;
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [leaving] = useState(() => new AbortController());
  const [page] = useState(address.peek().pathname);
  const [typed, setTyped] = useState("");
  const form = useForm(props.fields ?? {});
  const close = () => {
    leaving.abort();
    dialog.current?.close(); // This gives the focus back to the button.
    if (question.peek()?.key === open.key) question.value = null;
  };
  const { stage, status, submit } = useSubmission(open, form, leaving.signal, close);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const isElsewhere = address.value.pathname !== page;
  useEffect(() => void (isElsewhere && close()), [isElsewhere]);
  useEffect(() => {
    /** @type {HTMLElement | null | undefined} */
    const wrong = dialog.current?.querySelector("[aria-invalid]");
    wrong?.focus();
  }, [form.error]);

  const isBusy = stage === "preparing" || stage === "sent";
  const obstacle = obstacleOf(props);
  const isReady = !isBusy && !isOutdated && !obstacle && typed === (props.typed ?? "");
  /** @param {Event} event */
  const onSubmit = (event) => {
    event.preventDefault();
    if (isReady) submit();
  };
  /** @param {{target: HTMLInputElement}} event */
  const onTyped = ({ target }) => setTyped(target.value);
  const command = valueOf(props.command, form);
  const warning = !isBusy && (isOutdated ? OUTDATED : obstacle);
  return html`<dialog ref=${dialog} onClose=${close} aria-label=${props.what}>
    <form onSubmit=${onSubmit}>
      <h2>${props.what}</h2>
      ${props.consequence && html`<p>${props.consequence}</p>`}
      ${props.effects && html`<${Effects} path=${props.effects} />`}
      <fieldset class="fields" disabled=${stage !== "editing"}>
        <${FormContext.Provider} value=${form}>${valueOf(props.children, form)}<//>
        ${
          props.typed &&
          html`<label>Type <strong>${props.typed}</strong> to confirm
          <input value=${typed} onInput=${onTyped} autofocus /></label>`
        }
      </fieldset>
      ${command && html`<p class="muted">On a command line: <code>${command}</code></p>`}
      ${!fieldOfError(form) && html`<${Refused} error=${form.error} text=${errorInWords(form)} />`}
      ${stage === "unknown" && html`<p class="banner">${UNKNOWN}</p>`}
      ${warning && html`<p class="banner warn" role="alert">${warning}</p>`}
      ${status && html`<p role="status">${status}</p>`}
      <menu>
        <button type="button" class="quiet" onClick=${close}>
          ${stage === "sent" ? "Close, and let it go on" : "Back"}</button>
        <button class=${props.danger ? "danger" : "primary"} disabled=${!isReady}>
          ${props.text}</button>
      </menu>
    </form>
  </dialog>`;
}

/** Lists what the host expects an action to do to work. @param {{path: string}} props */
export function Effects({ path }) {
  /** @param {api.Effects} effects */
  const draw = ({ notes }) =>
    notes.length
      ? html`<ul class="effects">${notes.map((note) => html`<li>${note}</li>`)}</ul>`
      : html`<p class="muted">No work is affected at present.</p>`;
  return html`<${Loaded} of=${useResource(path, "state")}>${draw}<//>`;
}
