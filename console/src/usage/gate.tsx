// Withholds the usage, activity and quota pages until the cluster supports them.

import type { ComponentChildren } from "preact";
import { useRef } from "preact/hooks";

import { kvService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { TENANTS_VERSION } from "../indexes/definition.js";
import { usePolled } from "../load.js";
import { Card, Empty, Failure, Loading, PageHeader } from "../ui/index.js";

const POLL_MS = 5_000;

export function VersionGate({ title, children }: { title: string; children: ComponentChildren }) {
  const version = useRef(0);
  const {
    value: supported,
    failure,
    again,
  } = usePolled(async (signal) => {
    if (version.current < TENANTS_VERSION) {
      const ring = await kvService.getRing({}, { signal, timeoutMs: TIMEOUT_MS });
      version.current = ring.clusterVersion;
    }
    return version.current >= TENANTS_VERSION;
  }, POLL_MS);

  if (supported) {
    return <>{children}</>;
  }
  return (
    <>
      <PageHeader title={title} />
      <Failure error={failure} retry={again} />
      {supported === undefined && !failure && <Loading />}
      {supported === false && (
        <Card>
          <Empty title={`This page needs cluster version ${TENANTS_VERSION}`}>
            Upgrade every node, and finish the upgrade.
          </Empty>
        </Card>
      )}
    </>
  );
}
