// Ctrl-S and Ctrl-Enter save, with Cmd instead of Ctrl on macOS.

import { useLayoutEffect } from "preact/hooks";

export const SAVE_SHORTCUT = /Mac|iPhone/.test(navigator.userAgent) ? "⌘S" : "Ctrl+S";

/** The shortcut works anywhere on the page, except in a dialog that is not a sibling of `form`. */
export function useSaveShortcut(
  form: { readonly current: Element | null },
  save: () => void,
): void {
  useLayoutEffect(() => {
    const onKeyDown = (event: KeyboardEvent): void => {
      const dialog = document.activeElement?.closest("dialog");
      // AltGr is reported as Ctrl-Alt on Windows, where AltGr-S types a letter.
      const pressed =
        (event.ctrlKey || event.metaKey) && !event.altKey && /^(s|enter)$/i.test(event.key);
      if (pressed && (!dialog || dialog.parentNode === form.current?.parentNode)) {
        event.preventDefault();
        event.stopPropagation();
        // A held key must not confirm the review that it has just opened.
        if (!event.repeat) {
          save();
        }
      }
    };
    // Capture the event, because CodeMirror binds Ctrl-Enter too.
    addEventListener("keydown", onKeyDown, true);
    return () => removeEventListener("keydown", onKeyDown, true);
  });
}
