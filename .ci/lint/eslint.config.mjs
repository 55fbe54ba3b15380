import js from "@eslint/js";
import globals from "globals";

const PAGES = "node/gateway/src/console/page/**";

export default [
  js.configs.recommended,
  { files: [PAGES], languageOptions: { globals: globals.browser } },
  { ignores: [PAGES], languageOptions: { globals: globals.node } },
  // They hand functions to a browser.
  { files: ["tests/console/**"], languageOptions: { globals: globals.browser } },
];
