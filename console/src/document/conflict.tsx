// Shows what another client did to the key while the user was editing it.

import { GitMerge } from "lucide";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";

import type { Entry } from "../api.js";
import { syntaxError } from "../json.js";
import { Button, CopyButton } from "../ui/index.js";
import { Diff } from "./diff.js";
import type { Draft } from "./draft.js";
import { describeExpiry } from "./expiry.js";
import { contentOf, formatted, isSame, textOf } from "./layout.js";
import type { Library } from "./library.js";
import type { Base } from "./write.js";

interface ConflictProps {
  readonly library: Library;
  /** The document from which the draft descends, if any. */
  readonly ancestor: Entry | undefined;
  readonly current: Base;
  readonly draft: Draft;
  onMerged(): void;
}

function titleOf({ ancestor, current }: ConflictProps): string {
  if (current.version === 0n) {
    return "This document was deleted or expired while you were editing it";
  }
  return ancestor
    ? "This document changed while you were editing it"
    : "A document with this key already exists";
}

export function Conflict(props: ConflictProps) {
  const { library, ancestor, current, draft, onMerged } = props;
  const { entry, version } = current;
  const heading = useRef<HTMLHeadingElement>(null);
  useLayoutEffect(() => heading.current?.focus(), []);
  const [overlaps, setOverlaps] = useState(false);
  const identical = useMemo(() => entry && isSame(contentOf(entry), draft.content), []);
  const [baseText, theirText] = useMemo(
    () => [ancestor, entry].map((side) => side && textOf(contentOf(side))),
    [],
  );
  const mergeable = draft.plain ? baseText !== undefined : ancestor?.text && entry?.text;
  const merge = (): void => {
    const content = draft.validate();
    if (content === undefined) {
      return;
    }
    const [base, ours, theirs] = [baseText, textOf(content), theirText].map((text) =>
      draft.plain ? text : formatted(text ?? ""),
    );
    const merged = base && ours && theirs && library.merge(base, ours, theirs);
    if (merged && (draft.plain || !syntaxError(merged))) {
      draft.editor.current?.replace(merged);
      onMerged();
    } else {
      setOverlaps(true);
    }
  };
  return (
    <section class="stack document-conflict">
      <div>
        <h2 ref={heading} tabIndex={-1}>
          {titleOf(props)}
        </h2>
        <p>
          {version === 0n
            ? "Create it again with your text, or discard your text."
            : identical
              ? `Version ${version} already has exactly your text.`
              : "Nothing was overwritten. Your text is in the editor below, where you can save or discard it."}
        </p>
      </div>
      {entry && (
        <div class="row">
          <h3>{ancestor ? "Their changes" : "Stored now"}</h3>
          <small>
            Version {String(version)} · {describeExpiry(entry)}
          </small>
        </div>
      )}
      {entry && (
        <Diff
          library={library}
          label="Their changes"
          before={contentOf(ancestor)}
          after={contentOf(entry)}
        />
      )}
      {theirText && !identical && (
        <div class="row">
          {mergeable && (
            <Button variant="primary" icon={GitMerge} onClick={merge}>
              Merge into your text
            </Button>
          )}
          <CopyButton text={theirText}>Copy their text</CopyButton>
          {overlaps && (
            <p class="bad" role="alert">
              These changes overlap with yours. Combine them in the editor below.
            </p>
          )}
        </div>
      )}
    </section>
  );
}
