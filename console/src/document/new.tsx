// Creates a document. `key` is the initial key, and `from` is the key of a document to duplicate.

import { useState } from "preact/hooks";
import { kv } from "../api.js";
import { Breadcrumbs, listAddress } from "../browse/breadcrumbs.js";
import { useCatalog } from "../key-history/coverage.js";
import { useLoaded } from "../load.js";
import { etcdMode, keyCommand } from "../notation.js";
import { address, go } from "../route.js";
import { visibleKey } from "../text.js";
import { CliHint, Failure, Loading, Notice, PageHeader, type PageProps } from "../ui/index.js";
import { DocumentForm } from "./form.js";
import { WithLibrary } from "./library.js";
import "./document.css";

export function NewDocumentPage({ route, session }: PageProps) {
  const [initialKey, from] = [route.field("key"), route.field("from")];
  const {
    value: template,
    failure,
    loading,
    again,
  } = useLoaded(
    async (signal) => (from && session.canRead(from) ? kv.get(from, { signal }) : undefined),
    [from],
  );
  // A user who may not read has no page to go to, and gets an empty form instead.
  const [restart, setRestart] = useState({ round: 0, saved: "" });
  const reset = (saved: string): void => setRestart({ round: restart.round + 1, saved });
  const open = (key: string): void => go(address("document", { key }), true);
  const browses = session.read.length > 0;
  const { value: catalog } = useCatalog(browses);
  const cancel = (): void =>
    template ? open(from) : browses ? go(listAddress(initialKey), true) : reset("");
  return (
    <>
      {browses && <Breadcrumbs path={initialKey} />}
      <PageHeader
        title="New document"
        description={template && <span class="wrap">A copy of {visibleKey(from)}</span>}
      />
      {restart.saved && (
        <Notice tone="good">
          <p>
            Saved <code>{visibleKey(restart.saved)}</code>. Your role may write this key, but not
            read it.
          </p>
        </Notice>
      )}
      {from && !loading && !failure && !template && (
        <Notice tone="warn">
          The document to duplicate does not exist, or you may not read it.
        </Notice>
      )}
      {failure ? (
        <Failure error={failure} retry={again} />
      ) : from && loading ? (
        <Loading />
      ) : (
        <WithLibrary key={`${restart.round}${route.with({})}`}>
          {(library) => (
            <DocumentForm
              library={library}
              session={session}
              catalog={catalog}
              initialKey={initialKey}
              template={template}
              onSaved={(key) => (session.canRead(key) ? open(key) : reset(key))}
              onCancel={cancel}
            />
          )}
        </WithLibrary>
      )}
      <CliHint command={keyCommand(`put --if-version 0 KEY ${etcdMode ? "VALUE" : "JSON"}`)} />
    </>
  );
}
