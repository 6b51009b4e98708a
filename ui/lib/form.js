// Forms: their values, their fields, and errors that stand at a field in the form's own words.
import { createContext, html, useContext, useRef, useState } from "../vendor/preact.js";
import { APIError, asAPIError, request } from "./api.js";
import { Hint } from "./hint.js";

/** @typedef {Record<string, string>} Values A ticked box has "1", and another one "". */
/** @typedef {ReturnType<typeof useForm>} Form */

/** The form around a field. */
export const FormContext = createContext(null);

/**
 * Return a form that begins with these values. It lives as long as the component that calls this.
 * @param {Values} initial
 */
export function useForm(initial) {
  const [edits, setEdits] = useState(/** @type {Values} */ ({}));
  const [error, setError] = useState(/** @type {APIError | null} */ (null));
  const values = { ...initial, ...edits };
  /** @param {string} name @param {string} value */
  const set = (name, value) => setEdits((before) => ({ ...before, [name]: value }));
  return {
    values,
    /** The names of the fields that differ from what the form began with. */
    changed: Object.keys(values).filter((name) => values[name] !== (initial[name] ?? "")),
    set,
    /** Return the properties of a field's input. @param {string} name */
    field: (name) => ({
      value: values[name] ?? "",
      /** @param {{target: HTMLInputElement}} event */
      onInput: ({ target }) => set(name, target.value),
    }),
    error,
    setError,
    /** The fields that have been drawn, by each name under which an error may know them. */
    labels: useRef(/** @type {Map<string, {name: string, label: string}>} */ (new Map())).current,
  };
}

/** @param {string} field @param {string} detail */
export const fieldError = (field, detail) =>
  new APIError({ code: "invalid", detail, status: 0, field });

/**
 * Let the host parse a field's text as `hostctl` would. A refusal stands at that field.
 * @param {"command" | "variables"} kind @param {Form} form @param {string} name
 * @returns {Promise<api.ParsedText>}
 */
export async function parsed(kind, form, name) {
  try {
    return await request("POST", `/parse/${kind}`, { text: form.values[name] });
  } catch (thrown) {
    const error = asAPIError(thrown);
    throw error.code === "invalid" ? Object.assign(error, { field: name }) : error;
  }
}

/** Return the field that the form's error is about, if it has one. @param {Form} form */
export function fieldOfError({ error, labels }) {
  if (error?.code === "already_exists") return labels.get("name");
  const place = error?.field.replace(/\[\d*\]/g, "") ?? "";
  return labels.get(place) ?? labels.get(place.split(".")[0]);
}

/** Return the error's text, with labels in place of the API's names. @param {Form} form */
export function errorInWords(form) {
  const { error, labels } = form;
  const own = fieldOfError(form);
  let text = error?.message ?? "";
  if (own && error?.field && text.startsWith(`${error.field} `)) {
    text = `“${own.label}”${text.slice(error.field.length)}`;
  }
  return text.replace(/--[a-z-]+|\b[a-z]+(?:_[a-z]+)+\b/g, (word) =>
    labels.has(word) ? `“${labels.get(word)?.label}”` : word,
  );
}

/** @param {{error?: APIError | null, text?: string, id?: string}} props */
export function Refused({ error, text = error?.message, id }) {
  if (!error) return null;
  return html`<p class="refused" role="alert" id=${id}>
    <span class="state bad">✕ ${text}</span><br />
    <small><${Hint} hint=${error.hint} code=${error.code} status=${error.status} /></small>
  </p>`;
}

/**
 * A labelled input of the form around it. Further properties go to the input.
 * @param {object} props
 * @param {string} props.name
 * @param {string} props.label
 * @param {string} [props.api] Its other names in requests and in `hostctl`, separated by spaces.
 * @param {[value: string, text: string][]} [props.options] They make it a choice.
 * @param {string} [props.rows] They make it a text area.
 * @param {string} [props.type]
 */
export function Field({ name, label, api = "", options, ...more }) {
  /** @type {Form} */
  const form = useContext(FormContext);
  for (const each of [name, ...api.split(" ")]) if (each) form.labels.set(each, { name, label });
  if (more.type === "checkbox") {
    const toggle = () => form.set(name, form.values[name] ? "" : "1");
    return html`<label class="check">
      <input type="checkbox" checked=${!!form.values[name]} onChange=${toggle} />${` ${label}`}
    </label>`;
  }
  const isWrong = fieldOfError(form)?.name === name;
  const id = `error-of-${name}`;
  const marks = isWrong ? { "aria-invalid": true, "aria-describedby": id } : {};
  const input = { ...more, ...marks, ...form.field(name) };
  const choices = options?.map(([value, text]) => html`<option value=${value}>${text}</option>`);
  const tag = options ? "select" : more.rows ? "textarea" : "input";
  return html`<div class="field">
    <label>${label} <${tag} spellcheck=${false} ...${input}>${choices}<//></label>
    ${isWrong && html`<${Refused} id=${id} error=${form.error} text=${errorInWords(form)} />`}
  </div>`;
}

/** The properties of a field for the name of a volume, a secret or the like. */
export const NAME = {
  pattern: "[A-Za-z0-9_][A-Za-z0-9_.\\-]*",
  title: "Letters, digits and _ . -, but no . or - at the beginning",
};
