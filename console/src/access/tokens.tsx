// The list of tokens, and the dialog that revokes a token.

import type { Token } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "../api.js";
import { timestamp } from "../text.js";
import { Badge, Button, ConfirmDialog } from "../ui/index.js";
import { isOwnToken } from "./model.js";
import { type AccessProps, ChangeCell, EntryList, Lockout } from "./parts.js";
import { CALL } from "./save.js";

const EXPIRES_SOON_MS = 7 * 86_400_000;

type TokenProps = AccessProps & { token: Token };

export function Tokens({ search, ...shared }: AccessProps & { search: string }) {
  return (
    <EntryList
      label="Tokens"
      heads={["Token id", "User", "Status", "Expires", "Created"]}
      entries={shared.access.tokens}
      search={search}
      texts={({ id, user }) => [id, user]}
      row={(token) => <TokenRow key={token.id} {...shared} token={token} />}
    />
  );
}

function TokenRow(props: TokenProps) {
  const { token, session, open } = props;
  return (
    <tr>
      <th scope="row">
        <code>{token.id}</code>{" "}
        {isOwnToken(token.id, session) && <Badge tone="info">this session</Badge>}
      </th>
      <td class="wrap">{token.user}</td>
      <td>
        <TokenStatus {...props} />
      </td>
      <td>{token.endsMs ? timestamp(Number(token.endsMs)) : "Never"}</td>
      <ChangeCell change={token.changed} />
      <td class="num">
        <Button
          small
          variant="danger"
          label={`Revoke ${token.id}`}
          onClick={() => open((props) => <Revoke {...props} token={token} />)}
        >
          Revoke
        </Button>
      </td>
    </tr>
  );
}

function TokenStatus({ token, access }: TokenProps) {
  const left = token.endsMs ? Number(token.endsMs) - Date.now() : Infinity;
  if (left <= 0 || access.users.find(({ name }) => name === token.user)?.disabled) {
    return (
      <Badge dot tone="bad">
        {left <= 0 ? "expired" : "user disabled"}
      </Badge>
    );
  }
  const soon = left < EXPIRES_SOON_MS;
  return (
    <Badge dot tone={soon ? "warn" : "good"}>
      {soon ? "expires soon" : "valid"}
    </Badge>
  );
}

function Revoke({ token: { id, user }, session, onChange, onClose }: TokenProps) {
  const self = isOwnToken(id, session);
  return (
    <ConfirmDialog
      title={`Revoke a token of ${user}?`}
      confirm="Revoke"
      danger
      typed={self ? user : undefined}
      action={async () => onChange(`Revoked token ${id}`, await admin.deleteToken({ id }, CALL))}
      onClose={onClose}
    >
      <p>
        Requests with the token <code>{id}</code> are rejected, and its open sessions and watches
        end. This cannot be undone.
      </p>
      <Lockout self={self} />
    </ConfirmDialog>
  );
}
