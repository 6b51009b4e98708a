// The fields for the cores, the memory and the time limit of work, which several forms have.
import { html } from "../vendor/preact.js";
import { Field } from "./form.js";

/** @typedef {import("./form.js").Form} Form */

const SIZES = {
  cpu: { label: "Cores", key: "cpu", flag: "--cpu", unit: "", factor: 0 },
  memory: { label: "Memory in GiB", key: "memory_mib", flag: "--memory", unit: "G", factor: 1024 },
  hours: { label: "Time limit in hours", key: "time_s", flag: "--time", unit: "h", factor: 3600 },
};

/** @param {{name: keyof typeof SIZES}} props Further properties go to the input. */
export function SizeField({ name, ...more }) {
  const { label, key, flag } = SIZES[name];
  return html`<${Field} name=${name} label=${label} api=${`${key} ${flag}`} type="number" min="0"
    step="any" placeholder="default" ...${more} />`;
}

/** @param {Form} form */
const changedSizes = ({ values, changed }) =>
  Object.entries(SIZES)
    .filter(([name]) => changed.includes(name) && values[name])
    .map(([name, size]) => ({ ...size, text: values[name] }));

/** Return the sizes that were changed, as a part of a request. @param {Form} form */
export const sizesOf = (form) =>
  Object.fromEntries(
    changedSizes(form).map(({ key, factor, text }) => [
      key,
      factor ? Math.round(Number(text) * factor) : Number(text),
    ]),
  );

/** Return the same as options of `hostctl`. @param {Form} form */
export const sizeOptions = (form) =>
  changedSizes(form).flatMap(({ flag, text, unit }) => [flag, text + unit]);
