// The folder tree. It follows the WAI-ARIA tree view pattern, with one tab stop.

import { ChevronDown, ChevronRight, Database, Folder, FolderOpen } from "lucide";
import { useEffect, useLayoutEffect, useState } from "preact/hooks";

import { visibleKey } from "../text.js";
import { Icon } from "../ui/index.js";
import { FolderCount, type FolderProps } from "./counts.js";
import { compareKeys, folderOf } from "./keys.js";
import { memory } from "./memory.js";
import { folderAddress, type Params } from "./params.js";
import { useSubfolders } from "./subfolders.js";

/** Deeper folders are reached through the subfolders above the table. */
const LEVELS_MAX = 12;

type TreeProps = FolderProps & { params: Params };

export function Tree(props: TreeProps) {
  return (
    <div class="browse-tree" role="tree" aria-label="Folders" onKeyDown={moveFocus}>
      <Branch {...props} name="All keys" level={1} />
    </div>
  );
}

function moveFocus(event: KeyboardEvent): void {
  const { key } = event;
  if (event.altKey || event.ctrlKey || event.metaKey || event.defaultPrevented) {
    return;
  }
  const items = [
    ...(event.currentTarget as Element).querySelectorAll<HTMLElement>("[role=treeitem]"),
  ];
  const item = event.target as HTMLElement;
  const above = items.slice(0, items.indexOf(item));
  const below = items.slice(above.length + 1);
  const depth = (other?: HTMLElement): number => Number(other?.ariaLevel) - Number(item.ariaLevel);
  const targets: Record<string, HTMLElement | undefined> = {
    ArrowDown: below[0],
    ArrowUp: above.at(-1),
    ArrowRight: depth(below[0]) > 0 ? below[0] : undefined,
    ArrowLeft: above.filter((other) => depth(other) < 0).at(-1),
    Home: items[0],
    End: items.at(-1),
  };
  if (key === "Tab") {
    // The browser continues from the tab stop, and so leaves the tree.
    items.find((other) => other.tabIndex === 0)?.focus({ preventScroll: true });
  } else if (key === " ") {
    event.preventDefault();
    item.click();
  } else if (key in targets) {
    event.preventDefault();
    targets[key]?.focus();
  } else if (/^[\p{L}\p{N}]$/u.test(key)) {
    [...below, ...above]
      .find((other) => other.textContent?.toLowerCase().startsWith(key.toLowerCase()))
      ?.focus();
  }
}

/** Scrolls the tree to the current folder. `scrollIntoView` would also scroll the page. */
function revealCurrent(): void {
  const item = document.querySelector<HTMLElement>(".browse-tree > [tabindex='0']");
  const tree = item?.parentElement;
  if (item && tree && !tree.matches(":focus-within")) {
    const least = item.offsetTop + item.offsetHeight - tree.clientHeight;
    tree.scrollTop = Math.min(Math.max(tree.scrollTop, least), item.offsetTop);
  }
}

function Branch(props: TreeProps & { name: string; level: number }) {
  const { session, params, prefix, name, level } = props;
  const onPath = params.prefix.startsWith(prefix);
  const [open, setOpen] = useState(memory.expanded.has(prefix));
  const expand = (wanted: boolean): void => {
    memory.expanded[wanted ? "add" : "delete"](prefix);
    setOpen(wanted);
  };
  useLayoutEffect(() => (onPath ? expand(true) : undefined), [params.prefix]);

  const listed = open && level < LEVELS_MAX;
  const { read, names } = useSubfolders(props, listed);
  // The current folder may come after the folders that have been loaded.
  const current = session.canRead(prefix) ? folderOf(params.prefix, prefix, params.delimiter) : "";
  const children = listed
    ? [...new Set([...names, current])].filter(Boolean).sort(compareKeys)
    : [];
  useEffect(() => (onPath ? revealCurrent() : undefined), [params.prefix, names.length > 0]);
  const incomplete = read !== undefined && read.shown?.token !== "";
  const leaf = open && children.length === 0 && !incomplete;
  const innermost = onPath && !children.some((child) => params.prefix.startsWith(child));
  return (
    <>
      <a
        role="treeitem"
        href={folderAddress(params, prefix)}
        title={visibleKey(prefix)}
        style={{ "--level": level }}
        tabIndex={innermost ? 0 : -1}
        aria-level={level}
        aria-selected={prefix === params.prefix}
        aria-expanded={leaf ? undefined : open}
        onClick={(event) => {
          if (!leaf && (event.target as Element).closest(".browse-toggle")) {
            event.preventDefault();
            expand(!open);
          }
        }}
        onKeyDown={(event) => {
          if (
            !leaf &&
            !event.altKey &&
            !event.metaKey &&
            event.key === (open ? "ArrowLeft" : "ArrowRight")
          ) {
            event.preventDefault();
            expand(!open);
          }
        }}
      >
        <span class="browse-toggle">
          {!leaf && <Icon icon={open ? ChevronDown : ChevronRight} size={14} />}
        </span>
        <Icon icon={level === 1 ? Database : onPath ? FolderOpen : Folder} size={14} />
        <span class="truncate">{visibleKey(name)}</span>
        <FolderCount {...props} />
      </a>
      {children.map((child) => (
        <Branch
          {...props}
          key={child}
          prefix={child}
          name={child.slice(prefix.length)}
          level={level + 1}
        />
      ))}
      {incomplete && (
        <button
          type="button"
          role="treeitem"
          tabIndex={-1}
          style={{ "--level": level + 2 }}
          aria-level={level + 1}
          title={read.failure?.message}
          onClick={({ currentTarget }) => {
            // This item disappears when the last folders arrive.
            (currentTarget.previousElementSibling as HTMLElement).focus();
            read.allow();
          }}
        >
          {read.failure
            ? "Not loaded. Retry"
            : read.busy
              ? "Finding folders…"
              : "Find more folders"}
        </button>
      )}
    </>
  );
}
