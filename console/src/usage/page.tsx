// The Usage page: the size of a folder and of its subfolders, like `du`.

import { FolderTree, Lock, RefreshCw } from "lucide";
import { useLayoutEffect } from "preact/hooks";

import { usageService } from "../api.js";
import { FolderLinks } from "../browse/breadcrumbs.js";
import { DELIMITERS, scopesOf } from "../browse/keys.js";
import { paramsOf } from "../browse/params.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { useLoaded } from "../load.js";
import { keyCommand, keyText } from "../notation.js";
import { delimiterProblem } from "../pattern.js";
import { address, go } from "../route.js";
import { count, quoted, visibleKey } from "../text.js";
import {
  Button,
  Card,
  CliHint,
  Empty,
  Failure,
  Loading,
  PageHeader,
  type PageProps,
} from "../ui/index.js";
import { FolderSizes } from "./folders.js";
import "./usage.css";

const FOLDERS_DEFAULT = 100;
const FOLDERS_MAX = 1_000;

export function UsagePage({ route, session }: PageProps) {
  const { prefix, delimiter: preferred } = paramsOf(route);
  // The data browser may have remembered a delimiter that GetUsage does not accept.
  const delimiter = route.field("delimiter") || (delimiterProblem(preferred) ? "/" : preferred);
  const limit = route.field("more") ? FOLDERS_MAX : FOLDERS_DEFAULT;
  const readable = session.canRead(prefix);

  const { value, failure, loading, again } = useLoaded(
    async (signal) =>
      readable
        ? usageService.getUsage({ prefix, delimiter, limit }, { signal, timeoutMs: TIMEOUT_MS })
        : undefined,
    [prefix, delimiter, limit, session],
  );

  // The link that opened this folder is gone, so the keyboard continues from the heading.
  useLayoutEffect(() => {
    if (document.activeElement === document.body) {
      document.querySelector("h1")?.focus();
    }
  }, [prefix, limit]);

  const usageLink = (folder: string): string => address("usage", { prefix: folder, delimiter });
  const keysLink = (folder: string): string => address("keys", { prefix: folder, delimiter });
  const command = [
    keyCommand("usage"),
    delimiter !== "/" && `--delimiter=${quoted(delimiter)}`,
    limit !== FOLDERS_DEFAULT && `--limit=${limit}`,
    prefix.startsWith("-") && "--",
  ];
  return (
    <>
      <div>
        <FolderLinks path={prefix} delimiter={delimiter} current={prefix} linkTo={usageLink} />
        <PageHeader
          title={prefix ? `Usage of ${visibleKey(prefix)}` : "Usage"}
          description="Keys and their current values, in one replica and before compression."
          actions={
            readable && (
              <>
                <select
                  aria-label="Delimiter"
                  value={delimiter}
                  onChange={({ currentTarget }) =>
                    go(route.with({ delimiter: currentTarget.value }), true)
                  }
                >
                  {Array.from(new Set([...DELIMITERS, ..."|#-_", delimiter]), (choice) => (
                    <option key={choice} value={choice}>
                      Folders end at {visibleKey(choice)}
                    </option>
                  ))}
                </select>
                <Button icon={FolderTree} href={keysLink(prefix)}>
                  Browse keys
                </Button>
                <Button icon={RefreshCw} busy={loading} onClick={again}>
                  Refresh
                </Button>
              </>
            )
          }
        />
      </div>
      <Failure error={failure} />
      {!readable && <OwnFolders folders={scopesOf(prefix, session.read)} linkTo={usageLink} />}
      {readable && !value && !failure && <Loading />}
      {value && (
        <FolderSizes prefix={prefix} usage={value} usageLink={usageLink} keysLink={keysLink} />
      )}
      {value?.other && value.folders.length === limit && limit < FOLDERS_MAX && (
        <div class="row">
          <Button href={route.with({ more: "yes" })}>
            Show up to {count(FOLDERS_MAX)} folders
          </Button>
        </div>
      )}
      {readable && (
        <CliHint command={command.filter(Boolean).join(" ")} argument={keyText(prefix)} />
      )}
    </>
  );
}

function OwnFolders({ folders, linkTo }: { folders: string[]; linkTo(folder: string): string }) {
  const links = folders.map((folder) => (
    <Button key={folder} href={linkTo(folder)}>
      <code class="truncate">{visibleKey(folder)}</code>
    </Button>
  ));
  return (
    <Card>
      <Empty
        icon={Lock}
        title="Usage needs the permission to read the whole folder"
        actions={links}
      >
        {folders.length > 0 ? "Open one of your folders." : "Your role cannot read these keys."}
      </Empty>
    </Card>
  );
}
