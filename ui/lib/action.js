// Things a person does: a button, a dialog that names what will happen, the request, the news.
import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { Hint } from "./hint.js";
import { request } from "./api.js";
import { changed, lost } from "./live.js";
import { refusal } from "./session.js";
import { toast } from "./toast.js";

/**
 * @typedef {{
 *   text: string, what?: string, consequence?: any, command?: string, done?: string, typed?: string,
 *   method?: string, path?: string, run?: () => Promise<unknown>, body?: () => unknown, after?: (reply: any) => void, danger?: boolean, needs?: string, children?: any, disabled?: string,
 * }} ActionProps
 * text: of the button; what: title of the dialog (none: no question is asked); typed: must be typed to confirm;
 * needs: the least role that may do it (user); command: the hostctl command that does the same; disabled: why it cannot be done now;
 * run: makes the requests itself, in place of method, path and body
 */

/** Why this person can change nothing now; empty: they can. @param {string} role the least that may do it */
export const obstacleTo = (role) => refusal(role) || (lost.value && `${lost.value}: nothing can be changed`);

/** The error of a dialog's request, if it has one. @param {{error: any}} props */
export const Refused = ({ error }) => (error ? html`<p role="alert"><span class="state bad">✕ ${error.message}</span><br /><small><${Hint} hint=${error.hint} code=${error.code} status=${error.status} /></small></p>` : null);

/** @param {ActionProps} props */
export function Action(props) {
  const [open, setOpen] = useState(false);
  const reason = props.disabled || obstacleTo(props.needs ?? "user");
  const click = () => (props.what ? setOpen(true) : perform(props));
  return html`<button class=${props.danger ? "danger" : ""} disabled=${!!reason} title=${reason} onClick=${click}>${props.text}</button>
    ${open ? html`<${Question} ...${props} close=${() => setOpen(false)} />` : null}`;
}

/** @param {ActionProps} props @param {(error: any) => void} refused */
async function perform({ method = "POST", path = "", body, run, done, after }, refused = (error) => toast(error.message, { hint: error.hint, tone: "bad" })) {
  try {
    const reply = await (run ? run() : request(method, path, body?.()));
    if (done) toast(done);
    after?.(reply);
    changed(["state", "work"]);
    return true;
  } catch (/** @type {any} */ error) {
    refused(error);
    return false;
  }
}

/** @param {ActionProps & {close: () => void}} props */
function Question(props) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [typed, setTyped] = useState("");
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState(/** @type {any} */ (null));
  useEffect(() => dialog.current?.showModal(), []);
  /** @param {Event} event */
  const submit = async (event) => {
    event.preventDefault();
    setBusy(true);
    if (await perform(props, setError)) props.close();
    else setBusy(false);
  };
  return html`<dialog ref=${dialog} onClose=${props.close} aria-label=${props.what}>
    <form onSubmit=${submit}>
      <h2>${props.what}</h2>
      ${props.consequence ? html`<p>${props.consequence}</p>` : null}
      ${props.children}
      ${props.typed ? html`<label>Type <strong>${props.typed}</strong> to confirm <input value=${typed} onInput=${(/** @type {any} */ e) => setTyped(e.target.value)} autofocus /></label>` : null}
      ${props.command ? html`<p class="muted">On a command line: <code>${props.command}</code></p>` : null}
      <${Refused} error=${error} />
      <menu>
        <button type="button" class="quiet" onClick=${props.close}>Back</button>
        <button class=${props.danger ? "danger" : "primary"} disabled=${busy || (!!props.typed && typed !== props.typed)}>${props.text}</button>
      </menu>
    </form>
  </dialog>`;
}
