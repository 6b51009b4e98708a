// Metrics as text: exact if that is short, and otherwise with enough digits to tell them apart.

/** Numbers that agree in so many digits differ only by the rounding of their sums. */
const DIGITS_MAX = 12;
const DIGITS_MIN = 4;
const SHORT_DIGITS = 7;

/** @param {number} value @param {number} digits */
const rounded = (value, digits) => Number(value.toPrecision(digits));

/** @param {number | null | undefined} value @param {number} digits */
function spell(value, digits) {
  if (value == null) return "NaN";
  const size = Math.abs(value);
  const isShort = rounded(value, SHORT_DIGITS) === rounded(value, DIGITS_MAX);
  // Zeros in place of a whole number's last digits would look like its value.
  const shown = rounded(value, isShort || size >= 1_000 ? Math.max(digits, SHORT_DIGITS) : digits);
  return !value || (size >= 1e-3 && size < 1e7) ? String(shown) : shown.toExponential();
}

/** Return a metric that stands alone. @param {number | null | undefined} value */
export const number = (value) => spell(value, DIGITS_MIN);

/** @param {number} a @param {number} b */
export const isSame = (a, b) => rounded(a, DIGITS_MAX) === rounded(b, DIGITS_MAX);

/**
 * Return a function that gives different texts to those of these values that differ.
 * @param {(number | null | undefined)[]} values
 */
export function numbersAmong(values) {
  const distinct = [...new Set(values.flatMap((e) => (e == null ? [] : rounded(e, DIGITS_MAX))))];
  let digits = DIGITS_MIN;
  const areApart = () => new Set(distinct.map((e) => rounded(e, digits))).size === distinct.length;
  while (digits < DIGITS_MAX && !areApart()) digits += 1;
  return (/** @type {number | null | undefined} */ value) => spell(value, digits);
}
