// Reads the cluster-wide settings for a dialog that changes them.

import type { VNode } from "preact";

import type { GetClusterSettingsResponse } from "../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "./api.js";
import { useLoaded } from "./load.js";
import { Dialog, Failure } from "./ui/index.js";

const TIMEOUT_MS = 10_000;

interface SettingsProps {
  readonly title: string;
  children(current: GetClusterSettingsResponse): VNode;
  onClose(): void;
}

/** Reads the settings once, so that the dialog's values and its revision belong together. */
export function WithSettings({ title, children, onClose }: SettingsProps) {
  const { value, failure, again } = useLoaded((signal) =>
    admin.getClusterSettings({}, { signal, timeoutMs: TIMEOUT_MS }),
  );
  if (value) {
    return children(value);
  }
  return failure ? (
    <Dialog title={title} onClose={onClose}>
      <Failure error={failure} retry={again} />
    </Dialog>
  ) : null;
}
