// The search for keys below the current folder.

import { Search } from "lucide";
import { useLayoutEffect, useState } from "preact/hooks";

import { keyText, nativeKey } from "../notation.js";
import { visibleKey } from "../text.js";
import { Button } from "../ui/index.js";
import { type ControlProps, FIRST_PAGE } from "./params.js";

export function KeySearch({ params, change }: ControlProps) {
  const { prefix, search, contains } = params;
  const [text, setText] = useState(keyText(search));
  useLayoutEffect(() => setText(keyText(search)), [prefix, search]);
  return (
    <form
      class="browse-search"
      onSubmit={(event) => {
        event.preventDefault();
        change({ ...FIRST_PAGE, search: nativeKey(text) });
      }}
    >
      <select
        aria-label="Search mode"
        value={contains ? "contains" : "starts"}
        onChange={({ currentTarget }) =>
          change({
            ...FIRST_PAGE,
            search: nativeKey(text),
            contains: currentTarget.value === "contains",
          })
        }
      >
        <option value="starts">Key starts with</option>
        <option value="contains">Key contains</option>
      </select>
      <div>
        {prefix && !contains && <code class="truncate">{visibleKey(prefix)}</code>}
        <input
          type="search"
          aria-label="Search keys"
          placeholder="Search keys"
          autocapitalize="off"
          spellcheck={false}
          value={text}
          onInput={({ currentTarget: { value } }) => {
            setText(value);
            if (value === "" && search !== "") {
              change({ ...FIRST_PAGE, search: "" });
            }
          }}
        />
        <Button type="submit" variant="ghost" small icon={Search} label="Search" />
      </div>
    </form>
  );
}
