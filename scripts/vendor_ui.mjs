// Brings the outside libraries of the web UI into ui/vendor, one module each. Run by hand on upgrades, in an
// empty folder:  npm install preact htm @preact/signals uplot @xterm/xterm @xterm/addon-fit @noble/hashes esbuild
//                node <project>/scripts/vendor_ui.mjs
// The UI itself has no build step: browsers load these files as they are.
import { createHash } from "node:crypto";
import { copyFileSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

const here = createRequire(join(process.cwd(), "x.js"));
const vendor = join(dirname(fileURLToPath(import.meta.url)), "..", "ui", "vendor");
const modules = {
  "preact.js": `
    export { h, render, Fragment, createContext } from "preact";
    export { useState, useEffect, useLayoutEffect, useMemo, useRef, useCallback, useContext } from "preact/hooks";
    export { signal, computed, effect, batch, useSignal, useComputed } from "@preact/signals";
    import { h } from "preact"; import htm from "htm";
    export const html = htm.bind(h);`,
  "sha256.js": `export { sha256 } from "@noble/hashes/sha2.js";`,
  "uplot.js": `export { default } from "uplot";`,
  "xterm.js": `export { Terminal } from "@xterm/xterm"; export { FitAddon } from "@xterm/addon-fit";`,
};
const packages = ["preact", "htm", "@preact/signals", "@preact/signals-core", "uplot", "@xterm/xterm", "@xterm/addon-fit", "@noble/hashes"];

for (const [name, contents] of Object.entries(modules)) {
  await here("esbuild").build({
    stdin: { contents, resolveDir: process.cwd() }, bundle: true, minify: true, format: "esm", target: "es2022",
    legalComments: "none", outfile: join(vendor, name),
  });
}
copyFileSync(here.resolve("uplot/dist/uPlot.min.css"), join(vendor, "uplot.css"));
copyFileSync(here.resolve("@xterm/xterm/css/xterm.css"), join(vendor, "xterm.css"));

const licences = packages.map((name) => {
  const folder = join(process.cwd(), "node_modules", name);
  const about = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
  const file = readdirSync(folder).find((each) => /^licen[cs]e/i.test(each));
  return `## ${name} ${about.version} (${about.license})\n\n${file ? readFileSync(join(folder, file), "utf8").trim() : ""}\n`;
});
writeFileSync(join(vendor, "LICENSES.md"), `# Libraries in this folder\n\n${licences.join("\n")}`);
const sums = readdirSync(vendor).filter((name) => /\.(js|css)$/.test(name)).sort()
  .map((name) => `${createHash("sha256").update(readFileSync(join(vendor, name))).digest("hex")}  ${name}\n`);
writeFileSync(join(vendor, "SHA256SUMS"), sums.join(""));
