// Shows one document and follows its changes. Editing starts on request.

import { Eye, FileX, Plus, ShieldOff } from "lucide";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { type Entry, kv } from "../api.js";
import { Breadcrumbs } from "../browse/breadcrumbs.js";
import { policyOf, useCatalog } from "../key-history/coverage.js";
import { NoTimeline, Timeline } from "../key-history/timeline.js";
import { historyEdits } from "../key-history/versions.js";
import { usePolled } from "../load.js";
import { etcdMode, keyCommand, keyText } from "../notation.js";
import { address, type Route } from "../route.js";
import type { Session } from "../session.js";
import { useStore } from "../store.js";
import { visibleKeyText } from "../text.js";
import {
  Badge,
  Button,
  Card,
  CliHint,
  CopyButton,
  Empty,
  Failure,
  Loading,
  PageHeader,
  type PageProps,
} from "../ui/index.js";
import { Actions, DeleteDialog } from "./actions.js";
import { ValueView } from "./code.js";
import { Facts } from "./facts.js";
import { DocumentForm } from "./form.js";
import { contentOf } from "./layout.js";
import { WithLibrary } from "./library.js";
import { Revisions } from "./revisions.js";
import "./document.css";

const POLL_INTERVAL_MS = 3_000;
const TITLE_CHARS_MAX = 120;

function titleOf(key: string): string {
  const chars = [...keyText(key)];
  if (chars.length > TITLE_CHARS_MAX) {
    chars.splice(TITLE_CHARS_MAX / 2, chars.length - TITLE_CHARS_MAX, "…");
  }
  return visibleKeyText(chars.join(""));
}

export function DocumentPage({ route, session }: PageProps) {
  const key = route.field("key");
  if (key !== "" && session.canRead(key)) {
    return <StoredDocument key={key} name={key} route={route} session={session} />;
  }
  const actions = (
    <>
      {session.read.length > 0 && <Button href={address("keys")}>Browse documents</Button>}
      {session.canWrite(key) && <Button href={address("new", { key })}>Write a value</Button>}
    </>
  );
  return (
    <>
      <PageHeader title={titleOf(key) || "Document"} />
      <Card>
        <Empty
          icon={key ? ShieldOff : FileX}
          title={key ? "Your role may not read this key" : "This address has no key"}
          actions={actions}
        />
      </Card>
    </>
  );
}

/** Reads a key. The value is downloaded again only if its version differs from `last`. */
async function refresh(
  key: string,
  last: Entry | undefined,
  signal: AbortSignal,
): Promise<Entry | undefined> {
  if (last) {
    const { value: head } = await kv
      .range({ prefix: key, limit: 1, pageSize: 1, keysOnly: true, signal })
      .next();
    if (head?.key === key && head.version === last.version) {
      return Object.assign(head, { text: last.text, raw: last.raw });
    }
  }
  return kv.get(key, { signal });
}

function StoredDocument({
  name,
  route,
  session,
}: {
  name: string;
  route: Route;
  session: Session;
}) {
  // An edit or a delete holds the entry that the user saw, while polling continues.
  const [editing, setEditing] = useState<Entry>();
  const [deleting, setDeleting] = useState<Entry>();
  const [formEdits, setFormEdits] = useState(0);
  const edits = formEdits + useStore(historyEdits);
  const [initialEdits] = useState(edits);
  const catalog = useCatalog();
  const policy = policyOf(catalog.value, name);
  const last = useRef<Entry | undefined>(undefined);
  const { value, failure, again } = usePolled(
    async (signal) => ({ entry: await refresh(name, last.current, signal) }),
    POLL_INTERVAL_MS,
    [edits],
  );
  const entry = value?.entry;
  last.current = entry;
  const writable = session.canWrite(name);
  const stopEditing = (): void => {
    setEditing(undefined);
    setFormEdits(formEdits + 1);
  };
  useLayoutEffect(() => {
    // The control that had the focus is gone.
    if (edits > initialEdits) {
      document.querySelector("h1")?.focus();
    }
  }, [edits]);
  return (
    <>
      <Breadcrumbs path={name} />
      <PageHeader
        title={titleOf(name)}
        actions={
          entry &&
          !editing && (
            <Actions
              entry={entry}
              session={session}
              onEdit={() => setEditing(entry)}
              onDelete={() => setDeleting(entry)}
            />
          )
        }
      >
        <CopyButton text={keyText(name)} label="Copy the key" />
        {!writable && <Badge icon={Eye}>Read-only</Badge>}
        {editing && <Badge tone="info">Editing</Badge>}
      </PageHeader>
      {entry && <Facts entry={entry} session={session} />}
      {!editing && <Failure error={failure} retry={again} />}
      {editing ? (
        <WithLibrary>
          {(library) => (
            <DocumentForm
              library={library}
              session={session}
              catalog={catalog.value}
              initialKey={name}
              entry={editing}
              onSaved={stopEditing}
              onCancel={stopEditing}
            />
          )}
        </WithLibrary>
      ) : entry ? (
        <ValueView content={contentOf(entry)} label="Document" />
      ) : value ? (
        <Card>
          <Empty
            icon={FileX}
            title="There is no document with this key"
            actions={
              writable && (
                <Button variant="primary" icon={Plus} href={address("new", { key: name })}>
                  Create it
                </Button>
              )
            }
          >
            It may have been deleted or have expired.
          </Empty>
        </Card>
      ) : (
        !failure && <Loading />
      )}
      {etcdMode && !editing && <Revisions name={name} route={route} />}
      {policy && !editing && (
        <Timeline
          key={edits}
          name={name}
          current={value && (entry?.version ?? 0n)}
          policy={policy}
          route={route}
          session={session}
        />
      )}
      {catalog.value && !etcdMode && !policy && !editing && <NoTimeline session={session} />}
      {catalog.failure && !catalog.value && !failure && !editing && (
        <Card title="History">
          <Failure error={catalog.failure} retry={catalog.again} />
        </Card>
      )}
      {deleting && (
        <DeleteDialog
          entry={deleting}
          catalog={catalog.value}
          onClose={() => {
            setDeleting(undefined);
            again();
          }}
        />
      )}
      {!editing && <CliHint command={keyCommand("get")} argument={keyText(name)} />}
    </>
  );
}
