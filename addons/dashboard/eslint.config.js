// Lint rules for the page and its tests. The size limits are those of the Rust code.

import js from "@eslint/js";
import globals from "globals";

export default [
  { ignores: ["web/vendor"] },
  js.configs.recommended,
  {
    rules: {
      eqeqeq: "error",
      "prefer-const": "error",
      "no-var": "error",
      "max-lines": ["error", 600],
      "max-lines-per-function": ["error", 70],
    },
  },
  {
    files: ["web/**/*.js", "vendor/style-element.js"],
    ignores: ["web/model/**"],
    languageOptions: { globals: globals.browser },
  },
  // The model is pure: it may not use the document, the network or timers.
  { files: ["web/model/**"], languageOptions: { globals: { URLSearchParams: "readonly" } } },
  { files: ["tests/**/*.js", "vendor/build.js"], languageOptions: { globals: globals.node } },
];
