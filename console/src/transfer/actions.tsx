// The import, export and delete buttons of the data browser.

import { Download, Trash2, Upload } from "lucide";
import { useRef, useState } from "preact/hooks";

import type { Session } from "../session.js";
import { Button } from "../ui/index.js";
import { DeleteDialog } from "./delete.js";
import { ExportDialog } from "./export.js";
import { ImportDialog } from "./import.js";
import type { Selection } from "./selection.js";
import "./transfer.css";

type Action = "import" | "export" | "delete";

interface PrefixActionsProps extends Selection {
  readonly session: Session;
  readonly columns: readonly string[];
  /** Called when a dialog closes after it may have changed keys. */
  readonly onChange: () => void;
}

export function PrefixActions({ session, columns, onChange, ...selection }: PrefixActionsProps) {
  const { prefix } = selection;
  // A dialog keeps the selection with which it was opened, even if the URL changes behind it.
  const [open, setOpen] = useState<(Selection & { action: Action }) | undefined>(undefined);
  const changed = useRef(false);
  const opener = (action: Action) => () => {
    changed.current = false;
    setOpen({ action, ...selection });
  };
  const markChanged = (): void => {
    changed.current = true;
  };
  const close = (): void => {
    setOpen(undefined);
    if (changed.current) {
      onChange();
    }
  };
  const [readable, writable] = [session.canRead(prefix), session.canWrite(prefix)];
  return (
    <>
      {(writable || session.write.some((own) => own.startsWith(prefix))) && (
        <Button icon={Upload} onClick={opener("import")}>
          Import
        </Button>
      )}
      {readable && (
        <Button icon={Download} onClick={opener("export")}>
          Export
        </Button>
      )}
      {readable && writable && (
        <Button icon={Trash2} onClick={opener("delete")}>
          Delete…
        </Button>
      )}
      {open?.action === "import" && (
        <ImportDialog
          destination={{ prefix: open.prefix, canWrite: session.canWrite }}
          onChange={markChanged}
          onClose={close}
        />
      )}
      {open?.action === "export" && (
        <ExportDialog selection={open} columns={columns} onClose={close} />
      )}
      {open?.action === "delete" && (
        <DeleteDialog selection={open} onChange={markChanged} onClose={close} />
      )}
    </>
  );
}
