// Binds a text input to a native key.

import { useState } from "preact/hooks";

import { keyText, nativeKey } from "../notation.js";

/** Returns the input's attributes. The text stays as typed, although a key has several spellings. */
export function useKeyInput(key: string, onChange: (key: string) => void) {
  const [typed, setTyped] = useState("");
  return {
    value: nativeKey(typed) === key ? typed : keyText(key),
    onInput({ currentTarget: { value } }: { currentTarget: HTMLInputElement }): void {
      setTyped(value);
      onChange(nativeKey(value));
    },
  };
}
