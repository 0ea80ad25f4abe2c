// The colour theme. `styles/tokens.css` reads it from `data-theme` on the root element.

import { persisted, Store, useStore } from "./store.js";

/** "light", "dark", or empty to follow the system. */
export const themeChoice = persisted("localStorage", "theme");

const theme = new Store("light");

/** Applies the theme now, and whenever the user or the system changes it. */
export function followTheme(): void {
  const system = matchMedia("(prefers-color-scheme: dark)");
  const apply = (): void => {
    const name = themeChoice.value || (system.matches ? "dark" : "light");
    document.documentElement.dataset.theme = name;
    theme.set(name);
  };
  system.addEventListener("change", apply);
  themeChoice.subscribe(apply);
  apply();
}

/** Returns "light" or "dark", for components that draw on a canvas and must redraw on a change. */
export function useTheme(): string {
  return useStore(theme);
}
