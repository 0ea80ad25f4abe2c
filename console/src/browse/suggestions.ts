// Field suggestions for filters and columns.

import { useMemo } from "preact/hooks";

import type { Item } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { useLoaded } from "../load.js";
import type { FolderProps } from "./counts.js";
import { type Suggestions, suggestFields } from "./fields.js";
import { scopesOf } from "./keys.js";
import { useSubfolders } from "./subfolders.js";

const SAMPLED_FOLDERS = 16;
const SAMPLES_PER_FOLDER = 5;

export type SampleProps = FolderProps & { items: readonly Item[] };

/** Also samples the subfolders, because a filter includes them and the table may be empty. */
export function useSuggestions(props: SampleProps): Suggestions {
  const { folders, session, prefix, items } = props;
  const prefixes = [prefix, ...useSubfolders(props).names]
    .flatMap((folder) => scopesOf(folder, session.read))
    .slice(0, SAMPLED_FOLDERS);
  const { value: samples } = useLoaded<Item[]>(
    async (signal, show) => {
      let found: Item[] = [];
      for (const prefix of new Set(prefixes)) {
        const page = await folders.source.range({ prefix, limit: SAMPLES_PER_FOLDER }, signal);
        found = [...found, ...page.items];
        show(found);
      }
      return found;
    },
    [JSON.stringify(prefixes)],
  );
  return useMemo(() => {
    const all = [...items, ...(samples ?? [])];
    return suggestFields(
      all.flatMap(({ content }) => (content.case === "value" ? [content.value] : [])),
    );
  }, [items.length > 0, samples]);
}
