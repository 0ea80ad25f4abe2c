// The subfolders of the current folder, shown above its documents.

import { Folder } from "lucide";
import { useState } from "preact/hooks";

import { visibleKey } from "../text.js";
import { Button, Icon } from "../ui/index.js";
import { FolderCount, type FolderProps } from "./counts.js";
import { scopesOf } from "./keys.js";
import { useRead } from "./paged.js";
import { folderAddress, type Params } from "./params.js";

const COLLAPSED_MAX = 12;

/** Lists a prefix's subfolders or, if the user may not read it, the user's prefixes within it. */
export function useSubfolders({ folders, session, prefix }: FolderProps, wanted = true) {
  const readable = session.canRead(prefix);
  const read = useRead(readable && wanted ? folders.level(prefix) : undefined);
  const granted = [...session.read, ...session.write].filter(
    (other) => other.length > prefix.length,
  );
  return { read, names: readable ? (read?.shown?.value ?? []) : scopesOf(prefix, granted) };
}

export function Subfolders(props: FolderProps & { params: Params }) {
  const { read, names } = useSubfolders(props);
  const [all, setAll] = useState(false);
  const shown = all ? names : names.slice(0, COLLAPSED_MAX);
  const cut = shown.length < names.length;
  if (names.length === 0) {
    return null;
  }
  return (
    <nav class="browse-subfolders" aria-label="Subfolders">
      {shown.map((name) => (
        <a key={name} href={folderAddress(props.params, name)} title={visibleKey(name)}>
          <Icon icon={Folder} />
          <span class="truncate">{visibleKey(name.slice(props.prefix.length))}</span>
          <FolderCount {...props} prefix={name} />
        </a>
      ))}
      {(cut || read?.shown?.token) && (
        <Button
          variant="ghost"
          busy={!cut && read?.busy}
          onClick={() => (cut ? setAll(true) : read?.allow())}
        >
          More folders
        </Button>
      )}
    </nav>
  );
}
