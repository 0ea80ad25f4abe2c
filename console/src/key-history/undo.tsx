// Offers to undo the last save or delete. Unlike a toast, it stays until the user leaves the page.

import { Undo2 } from "lucide";
import { useEffect, useState } from "preact/hooks";

import { address, go, parse, type Route } from "../route.js";
import { WithPages } from "../shell/lazy.js";
import { useStore } from "../store.js";
import { visibleKey } from "../text.js";
import { Button, Notice } from "../ui/index.js";
import type { RollbackIntent } from "./rollback.js";
import { undoOffer, withdrawUndo } from "./undo-offer.js";

export function UndoBar({ route }: { route: Route }) {
  const offer = useStore(undoOffer);
  const origin = offer && parse(offer.hash);
  const here = origin?.page === route.page && origin.field("key") === route.field("key");
  useEffect(() => {
    if (!here && undoOffer.value === offer) {
      withdrawUndo();
    }
  }, [route]);
  // The offer contains a key, which the next user must not see.
  useEffect(() => withdrawUndo, []);
  return offer && here ? <UndoNotice intent={offer.intent} /> : null;
}

function UndoNotice({ intent }: { intent: RollbackIntent }) {
  const { name, to, seen } = intent;
  const [open, setOpen] = useState(false);
  const showDocument = (): void => go(address("document", { key: name }));
  return (
    <>
      <Notice
        actions={
          <Button small icon={Undo2} onClick={() => setOpen(true)}>
            Undo…
          </Button>
        }
      >
        You {seen === 0n ? "deleted" : to === 0n ? "created" : "changed"}{" "}
        <code>{visibleKey(name)}</code>.
      </Notice>
      {open && (
        <WithPages>
          {({ RollbackDialog }) => (
            <RollbackDialog {...intent} onDone={showDocument} onClose={() => setOpen(false)} />
          )}
        </WithPages>
      )}
    </>
  );
}
