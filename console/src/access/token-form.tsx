// The dialog that creates a token and shows it once.

import { useMemo, useState } from "preact/hooks";

import { admin } from "../api.js";
import { useAction } from "../load.js";
import { useNavigationGuard } from "../route.js";
import { timestamp } from "../text.js";
import { Button, CopyButton, Dialog, Failure, Field, Notice } from "../ui/index.js";
import { ANONYMOUS } from "./model.js";
import type { AccessProps } from "./parts.js";
import { CALL } from "./save.js";
import { generateToken } from "./secret.js";

const DAY = 86_400;
const LIFETIMES = {
  "In 1 hour": 3_600,
  "In 1 day": DAY,
  "In 7 days": 7 * DAY,
  "In 30 days": 30 * DAY,
  "In 90 days": 90 * DAY,
  "In 1 year": 365 * DAY,
  Never: 0,
};

interface NewToken {
  readonly text: string;
  readonly id: string;
  readonly user: string;
  readonly expires: number;
}

export function TokenForm({
  owner = "",
  access,
  onChange,
  onClose,
}: AccessProps & { owner?: string }) {
  const [user, setUser] = useState(owner);
  const [ttl, setTtl] = useState(30 * DAY);
  const [created, setCreated] = useState<NewToken>();
  // A retry sends the same hash, so that a lost response does not leave a second token behind.
  const { text, hash } = useMemo(generateToken, [user, ttl]);
  const { run, busy, failure } = useAction(async () => {
    const response = await admin.addToken({ user, hash, ttlSeconds: BigInt(ttl) }, CALL);
    setCreated({ text, id: response.id, user, expires: ttl && Date.now() + 1000 * ttl });
    onChange(`Created a token for ${user}`, response);
  });
  if (created) {
    return <ShownOnce token={created} onClose={onClose} />;
  }
  const chosen = access.users.find(({ name }) => name === user);
  return (
    <Dialog
      title="New token"
      onClose={busy ? undefined : onClose}
      onSubmit={run}
      actions={
        <>
          <Button disabled={busy} onClick={onClose}>
            Cancel
          </Button>
          <Button type="submit" variant="primary" busy={busy} disabled={!chosen}>
            Create
          </Button>
        </>
      }
    >
      <Field label="User" hint={chosen && `Roles: ${chosen.roles.join(", ") || "none"}`}>
        <select value={user} onChange={(event) => setUser(event.currentTarget.value)}>
          <option value="" disabled>
            Choose a user
          </option>
          {access.users
            .filter(({ name }) => name !== ANONYMOUS)
            .map(({ name, disabled }) => (
              <option key={name} value={name}>
                {disabled ? `${name} (disabled)` : name}
              </option>
            ))}
        </select>
      </Field>
      <Field label="Expires">
        <select value={ttl} onChange={(event) => setTtl(Number(event.currentTarget.value))}>
          {Object.entries(LIFETIMES).map(([label, seconds]) => (
            <option key={label} value={seconds}>
              {label}
            </option>
          ))}
        </select>
      </Field>
      <Failure error={failure} />
    </Dialog>
  );
}

/** Only "Done" closes this dialog, so that a stray Escape does not lose the token. */
function ShownOnce({ token, onClose }: { token: NewToken; onClose(): void }) {
  useNavigationGuard(true, "The token cannot be shown again. Leave anyway?");
  return (
    <Dialog
      title={`Token for ${token.user}`}
      onClose={undefined}
      actions={
        <>
          <CopyButton text={token.text}>Copy token</CopyButton>
          <Button variant="primary" onClick={onClose}>
            Done
          </Button>
        </>
      }
    >
      <Notice tone="warn">
        Copy the token now. It cannot be shown again, because the cluster stores only its hash.
      </Notice>
      <code class="access-secret">{token.text}</code>
      <dl class="pairs">
        <dt>Token id</dt>
        <dd>
          <code>{token.id}</code>
        </dd>
        <dt>Expires</dt>
        <dd>{token.expires ? timestamp(token.expires) : "Never"}</dd>
        <dt>HTTP header</dt>
        <dd>
          <code>authorization: Bearer TOKEN</code>
        </dd>
      </dl>
    </Dialog>
  );
}
