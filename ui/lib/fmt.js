// Numbers, times and sizes as people read them.

/** Whether times are shown in UTC, else in the zone of this browser; a change counts when pages are loaded anew. */
export const inUTC = localStorage.getItem("utc") === "1";

const BYTES = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

const GROUPED = new Intl.NumberFormat("en");

/** Three digits. @param {number} value */
export function digits(value) {
  if (value >= 1_000) return GROUPED.format(Math.round(value));
  return value >= 100 || Number.isInteger(value) ? String(Math.round(value)) : value.toFixed(value >= 10 ? 1 : 2);
}

/** @param {number | null | undefined} value */
export function bytes(value) {
  if (value == null) return "–";
  let unit = 0;
  while (value >= 1000 && unit < BYTES.length - 1) (value /= 1024), unit++;
  return `${digits(value)} ${BYTES[unit]}`;
}

const DOLLARS = new Intl.NumberFormat("en", { style: "currency", currency: "USD" });

/** To the cent; what costs anything is never shown as nothing. @param {number} value */
export const dollars = (value) => (value > 0 && value < 0.005 ? "<$0.01" : DOLLARS.format(value));

/** @param {number | null | undefined} us microseconds */
export function duration(us) {
  if (us == null) return "–";
  if (us < 1_000) return `${Math.round(us)} µs`;
  if (us < 1e6) return `${digits(us / 1e3)} ms`;
  const s = us / 1e6;
  if (s < 60) return `${digits(s)} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min ${Math.floor(s % 60)} s`;
  if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} d ${Math.floor((s % 86400) / 3600)} h`;
}

/** How long ago, coarsely. @param {number} us since the epoch */
export function ago(us, now = Date.now()) {
  const s = now / 1e3 - us / 1e6;
  if (s < 5) return "just now";
  for (const [limit, size, unit] of /** @type {[number, number, string][]} */ ([[60, 1, "s"], [3600, 60, "min"], [86400, 3600, "h"], [90 * 86400, 86400, "d"], [730 * 86400, 30.4 * 86400, "months"], [Infinity, 365 * 86400, "years"]]))
    if (s < limit) return `${Math.floor(s / size)} ${unit} ago`;
  return "";
}

/** "2026-03-01 12:00:00.000" in the chosen zone. @param {number} us since the epoch */
export function moment(us) {
  const date = new Date(us / 1e3);
  const shown = inUTC ? date : new Date(+date - date.getTimezoneOffset() * 60_000);
  return shown.toISOString().slice(0, 23).replace("T", " ");
}

/** The time of day, to the second. @param {number} us since the epoch */
export const clock = (us) => moment(us).slice(11, 19);

/** @param {number} count @param {string} one @param {string} [many] */
export const count = (count, one, many = one + "s") => `${digits(count)} ${count === 1 ? one : many}`;

/** A step of an image in words: a command that is written as a list is shown as it would be typed. @param {string} step */
export function stepText(step) {
  const [, list] = /^RUN (\[".*\])$/.exec(step) ?? [];
  try {
    return list ? JSON.parse(list).join(" ").replace(/^python3? -m pip /, "pip ") : step.replace(/^RUN /, "");
  } catch {
    return step;
  }
}

/** As it would be typed. @param {string[]} words */
export const commandLine = (words) => words.map((word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`)).join(" ");

/** Return a clause of the API as a sentence. @param {string} text */
export const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`;
