// Tables in text files, as RFC 4180 and spreadsheets write them.

/** Rows that decide which mark a file uses. */
const SAMPLE = 20;

/**
 * Returns the first rows. A quoted cell may hold the mark, line ends and doubled quotes.
 * @param {string} text @param {string} mark @param {number} most
 */
function rowsOf(text, mark, most) {
  const cell = new RegExp(
    `(?: *"((?:[^"]|"")*)(?:" *|$)|([^${mark}\\r\\n]*))(${mark}|\\r\\n?|\\n|$)`,
    "y",
  );
  const rows = [];
  let row = [];
  while (rows.length < most) {
    const [, quoted, plain, end] = /** @type {RegExpExecArray} */ (cell.exec(text));
    row.push(quoted?.replaceAll('""', '"') ?? plain);
    if (end === mark) continue;
    if (row.length > 1 || row[0]) rows.push(row);
    if (!end) break;
    row = [];
  }
  return rows;
}

/**
 * Returns the first rows of a file, split by the mark that gives most of them as many cells as the
 * first has.
 * Spreadsheets write ; where the comma is the decimal mark, so ; wins a tie.
 * @param {string} text @param {string[]} marks in the order of preference @param {number} most
 */
export function tableOf(text, marks, most) {
  const named = /^sep=([,;|\t])\r?\n/.exec(text);
  if (named) return rowsOf(text.slice(named[0].length), named[1], most);
  const score = (/** @type {string} */ mark) => {
    const [first = [], ...others] = rowsOf(text, mark, SAMPLE);
    return first.length > 1 ? 1 + others.filter((row) => row.length === first.length).length : 0;
  };
  return rowsOf(
    text,
    marks.reduce((best, mark) => (score(mark) > score(best) ? mark : best)),
    most,
  );
}
