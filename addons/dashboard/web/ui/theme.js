// The colour theme, which follows the system unless the user chooses one.

import { select } from "./widgets.js";

const STORAGE_KEY = "keelson-theme";
const THEMES = [
  ["system", "System"],
  ["light", "Light"],
  ["dark", "Dark"],
];

export function applyTheme() {
  document.documentElement.dataset.theme = localStorage.getItem(STORAGE_KEY) ?? "system";
}

export function themePicker() {
  return select("Theme", THEMES, document.documentElement.dataset.theme ?? "", (theme) => {
    localStorage.setItem(STORAGE_KEY, theme);
    applyTheme();
  });
}
