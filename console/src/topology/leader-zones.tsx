// Shows and changes the leader zones, which also performs a planned switchover.

import { Crown } from "lucide";
import { useState } from "preact/hooks";

import type { GetClusterSettingsResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "../api.js";
import { ifUnchanged } from "../conditions.js";
import { WithSettings } from "../settings.js";
import { Badge, Button, CliHint, ConfirmDialog, Field, toast } from "../ui/index.js";
import { CALL, type ClusterProps } from "./parts.js";
import { zonesOf } from "./placement.js";

function leaderZones({ cluster }: ClusterProps): readonly string[] {
  return cluster.settings?.leaderZones?.zones ?? [];
}

/** Shows a zone's position among the leader zones, if it has one. */
export function LeaderZoneBadge({ zone, ...props }: ClusterProps & { zone: string }) {
  const position = leaderZones(props).indexOf(zone);
  if (position < 0) {
    return null;
  }
  return (
    <Badge tone={position === 0 ? "info" : "neutral"} icon={Crown}>
      Leader zone {position + 1}
    </Badge>
  );
}

export function LeaderZonesButton(props: ClusterProps) {
  const [open, setOpen] = useState(false);
  const close = (): void => setOpen(false);
  const named = zonesOf(props.cluster.nodes).flatMap(([zone]) => (zone ? [zone] : []));
  if (!props.session.admin || (named.length < 2 && leaderZones(props).length === 0)) {
    return null;
  }
  return (
    <>
      <Button icon={Crown} onClick={() => setOpen(true)}>
        Leader zones
      </Button>
      {open && (
        <WithSettings title="Leader zones" onClose={close}>
          {(current) => (
            <LeaderZonesDialog {...props} current={current} known={named} onClose={close} />
          )}
        </WithSettings>
      )}
    </>
  );
}

type DialogProps = ClusterProps & {
  readonly current: GetClusterSettingsResponse;
  readonly known: readonly string[];
  onClose(): void;
};

function LeaderZonesDialog({ current, known, onClose, ...props }: DialogProps) {
  // The server rejects a zone that no longer has a node.
  const [zones, setZones] = useState(() =>
    (current.settings?.leaderZones?.zones ?? []).filter((it) => known.includes(it)),
  );
  const choose = (position: number, zone: string): void => {
    const later = zones.slice(position).filter((it) => it !== zone);
    setZones([...zones.slice(0, position), ...(zone ? [zone, ...later] : [])]);
  };
  const apply = async (): Promise<void> => {
    const headers = ifUnchanged(current.revision);
    await admin.updateClusterSettings({ leaderZones: { zones } }, { ...CALL, headers });
    toast(zones[0] ? `Leaders are moving to ${zones[0]}` : "Leaders are spreading over all zones");
    props.view.again();
  };
  return (
    <ConfirmDialog title="Leader zones" confirm="Move leaders" action={apply} onClose={onClose}>
      <p>
        Each shard's leader is a healthy replica in the first zone that has one. Requests pause
        briefly while a leader moves. No data is copied.
      </p>
      {[...zones, ""].slice(0, known.length).map((zone, position) => (
        <Field key={position} label={`Zone ${position + 1}`}>
          <select value={zone} onChange={(event) => choose(position, event.currentTarget.value)}>
            <option value="">{position === 0 ? "Any zone" : "Any other zone"}</option>
            {known
              .filter((it) => !zones.slice(0, position).includes(it))
              .map((it) => (
                <option key={it} value={it}>
                  {it}
                </option>
              ))}
          </select>
        </Field>
      ))}
      <CliHint
        command={
          zones.length > 0
            ? "cluster settings --leader-zones"
            : "cluster settings --leader-zones ''"
        }
        argument={zones.join(",")}
      />
    </ConfirmDialog>
  );
}
