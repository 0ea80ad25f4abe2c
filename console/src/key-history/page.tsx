// The History page: recent changes, deleted keys, the rollback of a prefix, and the policies.

import { History, Plus } from "lucide";
import { useState } from "preact/hooks";

import { usePolled } from "../load.js";
import { etcdMode } from "../notation.js";
import { address } from "../route.js";
import {
  Button,
  Card,
  Empty,
  Failure,
  Loading,
  PageHeader,
  type PageProps,
  Tabs,
} from "../ui/index.js";
import { readCatalog } from "./coverage.js";
import { Policies } from "./policies.js";
import { PolicyDialog } from "./policy-form.js";
import { PrefixRollback } from "./prefix.js";
import { Recent } from "./recent.js";
import "./history.css";

const POLL_MS = 5_000;

const TABS = [
  { id: "", label: "Recent changes" },
  { id: "deleted", label: "Deleted keys" },
  { id: "rollback", label: "Roll back a prefix" },
  { id: "policies", label: "Policies" },
];

export function HistoryPage({ route, session }: PageProps) {
  const { value: catalog, failure, again } = usePolled(readCatalog, POLL_MS, [session]);
  const policies = catalog?.policies ?? [];
  const tab = TABS.find(({ id }) => id === route.field("tab"))?.id ?? "";
  const tabs = TABS.map((each) => ({ ...each, href: route.with({ tab: each.id }) }));

  const [enabling, setEnabling] = useState(false);
  const close = (): void => {
    setEnabling(false);
    again();
  };
  return (
    <>
      <PageHeader
        title="History"
        description="See who changed a key, and roll the change back."
        actions={
          session.admin &&
          catalog &&
          !etcdMode && (
            <Button variant="primary" icon={Plus} onClick={() => setEnabling(true)}>
              Enable history
            </Button>
          )
        }
      />
      <Failure error={failure} retry={again} />
      {!catalog && !failure && <Loading />}
      {catalog && policies.length === 0 && (
        <Card>
          <NoPolicies admin={session.admin} />
        </Card>
      )}
      {catalog && policies.length > 0 && (
        <>
          <Tabs label="Views of the history" tabs={tabs} current={tab} />
          {tab === "policies" ? (
            <Policies catalog={catalog} admin={session.admin} onChange={again} />
          ) : tab === "rollback" ? (
            <PrefixRollback catalog={catalog} route={route} session={session} />
          ) : (
            <Recent
              deletedOnly={tab === "deleted"}
              catalog={catalog}
              route={route}
              session={session}
            />
          )}
        </>
      )}
      {enabling && catalog && <PolicyDialog catalog={catalog} onClose={close} />}
    </>
  );
}

function NoPolicies({ admin }: { admin: boolean }) {
  if (etcdMode) {
    return (
      <Empty
        icon={History}
        title="etcd mode keeps revisions instead"
        actions={<Button href={address("keys")}>Browse documents</Button>}
      >
        A key's page lists its changes since the last compaction, even if the key was deleted.
      </Empty>
    );
  }
  return (
    <Empty icon={History} title={admin ? "No history is kept" : "No history is kept for your keys"}>
      {admin ? "Enable" : "An administrator can enable"} history for a prefix or a pattern, to
      record each change with its author and value.
    </Empty>
  );
}
