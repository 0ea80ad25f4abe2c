// The number of keys in a folder, including its subfolders, and the number of a search's matches.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";

import type { Session } from "../session.js";
import { count } from "../text.js";
import { Button } from "../ui/index.js";
import type { Folders } from "./folders.js";
import type { Query } from "./listing.js";
import { type PagedRead, type Progress, useRead } from "./paged.js";

export interface FolderProps {
  readonly folders: Folders;
  readonly session: Session;
  readonly prefix: string;
}

function formatted({ value, token }: Progress<number>): string {
  return count(value) + (token ? "+" : "");
}

/** Counts only while it is on the screen. */
export function FolderCount({ folders, session, prefix }: FolderProps) {
  const element = useRef<HTMLElement>(null);
  const [onScreen, setOnScreen] = useState(false);
  useEffect(() => {
    const observer = new IntersectionObserver((entries) =>
      setOnScreen(entries.at(-1)?.isIntersecting === true),
    );
    if (element.current) {
      observer.observe(element.current);
    }
    return () => observer.disconnect();
  }, []);
  const read = session.canRead(prefix) ? folders.count(prefix) : undefined;
  useRead(onScreen ? read : undefined);
  return (
    <small ref={element} class="browse-count" title={read?.failure?.message}>
      {read?.shown ? formatted(read.shown) : read?.failure && "?"}
      {!session.canRead(prefix) && session.canWrite(prefix) && "write-only"}
    </small>
  );
}

export function Total({ folders, session, prefix }: FolderProps) {
  const read = session.canRead(prefix) ? folders.count(prefix) : undefined;
  return <Count read={read} singular="key" plural="keys" />;
}

export function MatchTotal({ folders, query }: { folders: Folders; query: Query }) {
  // Turning the page keeps the count.
  const id = JSON.stringify({ ...query, cursor: "", reverse: false });
  const read = useMemo(() => folders.matches(query), [folders, id]);
  return <Count read={read} singular="match in total" plural="matches in total" />;
}

function Count(props: { read: PagedRead<number> | undefined; singular: string; plural: string }) {
  const read = useRead(props.read);
  if (!read?.shown) {
    return null;
  }
  return (
    <>
      <span class="muted">
        {formatted(read.shown)} {read.shown.value === 1 ? props.singular : props.plural}
      </span>
      {read.shown.token && (
        <Button small onClick={() => read.allow(read.busy ? 0 : Number.POSITIVE_INFINITY)}>
          {read.busy ? "Stop counting" : "Count exactly"}
        </Button>
      )}
    </>
  );
}
