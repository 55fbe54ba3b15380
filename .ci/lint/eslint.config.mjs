import js from "@eslint/js";
import globals from "globals";

const PAGES = ["node/gateway/src/console/page/**", "sim/playground/site/**"];

export default [
  js.configs.recommended,
  { files: PAGES, languageOptions: { globals: globals.browser } },
  { ignores: PAGES, languageOptions: { globals: globals.node } },
  // The script of sim/src/report/page.html defines it.
  { files: ["sim/playground/site/**"], languageOptions: { globals: { showRun: "readonly" } } },
  // They hand functions to a browser.
  { files: ["tests/console/**", "tests/playground/**"], languageOptions: { globals: globals.browser } },
];
