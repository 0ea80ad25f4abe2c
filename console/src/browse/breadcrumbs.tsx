// Links to the folders above a key or folder.

import { ArrowLeft, ChevronRight } from "lucide";
import type { ComponentChildren } from "preact";

import { parse } from "../route.js";
import { visibleKey } from "../text.js";
import { Button, Icon } from "../ui/index.js";
import { ancestors } from "./keys.js";
import { memory } from "./memory.js";
import { addressOf, folderAddress, type Params, paramsOf } from "./params.js";
import "./browse.css";

const FOLDERS_MAX = 8;

/** Returns the URL of the view from which a document was opened, or else of its folder. */
export function listAddress(key: string): string {
  const params = paramsOf(parse(""));
  return memory.opened?.key === key
    ? addressOf(memory.opened.params)
    : folderAddress(params, ancestors(key, params.delimiter).at(-1) ?? "");
}

/** Only the data browser itself passes `params`. */
export function Breadcrumbs({ path, params }: { path: string; params?: Params }) {
  const origin = !params && memory.opened?.key === path ? memory.opened.params : undefined;
  const view = params ?? origin ?? paramsOf(parse(""));
  const linkTo = (folder: string): string =>
    folder === origin?.prefix ? addressOf(origin) : folderAddress(view, folder);
  return (
    <FolderLinks path={path} delimiter={view.delimiter} current={params?.prefix} linkTo={linkTo}>
      {origin && (
        <Button small icon={ArrowLeft} href={addressOf(origin)}>
          Back to the list
        </Button>
      )}
    </FolderLinks>
  );
}

interface LinksProps {
  readonly path: string;
  readonly delimiter: string;
  /** The folder that the page shows. */
  readonly current: string | undefined;
  readonly children?: ComponentChildren;
  linkTo(folder: string): string;
}

export function FolderLinks({ path, delimiter, current, linkTo, children }: LinksProps) {
  const folders = ["", ...ancestors(path, delimiter).slice(-FOLDERS_MAX)];
  return (
    <nav class="browse-crumbs" aria-label="Breadcrumbs">
      {children}
      {folders.map((folder, index) => (
        <span key={folder}>
          {index > 0 && <Icon icon={ChevronRight} size={12} />}
          <a
            class="truncate"
            href={linkTo(folder)}
            aria-current={folder === current ? "location" : undefined}
          >
            {visibleKey(folder.slice(folders[index - 1]?.length)) || "All keys"}
          </a>
        </span>
      ))}
    </nav>
  );
}
