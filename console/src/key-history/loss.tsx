// Says how many versions an action deletes, before the user confirms it.

import { pastStateService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { type Preview, usePreview } from "../load.js";
import { Failure, Loading, Notice } from "../ui/index.js";
import { countVersions, describeCount, type VersionCount } from "./paging.js";

type Selection = Parameters<typeof pastStateService.countVersions>[0];

/** Counts nothing without a selection. */
export function useLoss(selection: Selection | false): Preview<VersionCount> {
  return usePreview(selection, (selection, signal) => {
    const call = { signal, timeoutMs: TIMEOUT_MS };
    return countVersions((pageToken) =>
      pastStateService.countVersions({ ...selection, pageToken }, call),
    );
  });
}

export function Loss({ value, failure, again, pending }: Preview<VersionCount>) {
  if (pending) {
    return <Loading label="Counting versions" />;
  }
  if (failure) {
    return (
      <>
        <Notice tone="warn">The count failed, so this may delete any number of versions.</Notice>
        <Failure error={failure} retry={again} />
      </>
    );
  }
  if (value === undefined) {
    return null;
  }
  return (
    <Notice tone={value.complete && value.keys === 0 ? "info" : "warn"}>
      <p role="status">
        This deletes <strong>{describeCount(value)}</strong>.
      </p>
    </Notice>
  );
}
