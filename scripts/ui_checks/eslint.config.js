// ESLint's rules for the web UI. Paths are relative to the repository's root, where run.sh starts it.
import { readFileSync } from "node:fs";
import js from "@eslint/js";
import globals from "globals";

const unchecked = readFileSync("ui/.prettierignore", "utf8")
  .split("\n")
  .filter((line) => line && !line.startsWith("#"))
  .map((line) => `ui/${line.replace(/^\//, "")}`);

/** The types of a JSDoc comment are what stands in braces after a tag. */
const TYPES = /@\w+\s+\{(?:[^{}]|\{(?:[^{}]|\{[^{}]*\})*\})*\}/g;

const noAny = {
  create: (context) => ({
    Program() {
      for (const comment of context.sourceCode.getAllComments()) {
        if (!comment.value.match(TYPES)?.some((type) => /\bany\b/.test(type))) continue;
        const message = "Use a generated type such as api.JobInfo, or unknown, in place of any.";
        context.report({ loc: comment.loc, message });
      }
    },
  }),
};

export default [
  { ignores: unchecked },
  js.configs.recommended,
  {
    languageOptions: { globals: globals.browser },
    plugins: { hostd: { rules: { "no-any": noAny } } },
    rules: {
      eqeqeq: ["error", "smart"],
      "hostd/no-any": "error",
      // Prettier breaks neither comments nor templates. long-lines.json counts the older long
      // lines of each file, so that no file gets more of them.
      "max-len": ["error", 100],
      "no-restricted-properties": [
        "error",
        { property: "innerHTML", message: "Users' text must stay text." },
      ],
    },
  },
];
