// The Access page: users, roles and tokens.

import "./access.css";

import { Plus, ShieldOff } from "lucide";
import type { VNode } from "preact";
import { useState } from "preact/hooks";

import { admin } from "../api.js";
import { usePolled } from "../load.js";
import { address, go } from "../route.js";
import { listed } from "../text.js";
import {
  Button,
  Card,
  CliHint,
  Empty,
  Failure,
  Loading,
  Notice,
  PageHeader,
  type PageProps,
  Tabs,
  toast,
} from "../ui/index.js";
import { ANONYMOUS } from "./model.js";
import { type AccessProps, VERBATIM } from "./parts.js";
import { RoleForm } from "./role-form.js";
import { Roles } from "./roles.js";
import { CALL } from "./save.js";
import { TokenForm } from "./token-form.js";
import { Tokens } from "./tokens.js";
import { UserForm } from "./user-form.js";
import { Users } from "./users.js";

const POLL_MS = 10_000;

const TABS = [
  { id: "users", label: "Users", noun: "user", List: Users, Form: UserForm },
  { id: "roles", label: "Roles", noun: "role", List: Roles, Form: RoleForm },
  { id: "tokens", label: "Tokens", noun: "token", List: Tokens, Form: TokenForm },
] as const;

export function AccessPage(props: PageProps) {
  return props.session.user === "" ? <AuthenticationOff /> : <Access {...props} />;
}

function Access({ route, session }: PageProps) {
  const {
    value: access,
    failure,
    again,
  } = usePolled((signal) => admin.getAccess({}, { ...CALL, signal }), POLL_MS);
  const [dialog, setDialog] = useState<{ render(props: AccessProps): VNode }>();
  const [pending, setPending] = useState<readonly string[]>([]);
  const { id, noun, List, Form } = TABS.find(({ id }) => id === route.field("tab")) ?? TABS[0];
  const search = route.field("search");
  const shared: AccessProps | undefined = access && {
    access,
    session,
    onChange(message, response) {
      toast(message);
      setPending(response.pending);
      again();
    },
    open: (render) => setDialog({ render }),
    onClose: () => setDialog(undefined),
  };
  return (
    <>
      <PageHeader
        title="Access"
        description="Roles grant permissions to users, who log in with tokens or certificates."
        actions={
          shared && (
            <Button
              variant="primary"
              icon={Plus}
              onClick={() => shared.open((props) => <Form {...props} />)}
            >
              New {noun}
            </Button>
          )
        }
      />
      {session.user === ANONYMOUS && (
        <Notice tone="warn">
          Clients without credentials have all permissions on this node. Check{" "}
          <code>kvstore.security.required</code> and the roles of the user anonymous.
        </Notice>
      )}
      {pending.length > 0 && (
        <Notice
          tone="warn"
          actions={
            <Button small onClick={() => setPending([])}>
              Dismiss
            </Button>
          }
        >
          <strong>The change is saved, but {listed(pending, Infinity)} did not confirm it.</strong>{" "}
          A node that is cut off can use the old permissions until it reconnects or{" "}
          <code>kvstore.raft.stale-max</code> has passed.
        </Notice>
      )}
      <Failure error={failure} retry={again} />
      <div class="row access-toolbar">
        <Tabs
          label="Lists"
          current={id}
          tabs={TABS.map(({ id, label }) => ({ id, label, href: address("access", { tab: id }) }))}
        />
        <input
          type="search"
          aria-label={`Search ${id}`}
          placeholder={`Search ${id}`}
          {...VERBATIM}
          value={search}
          onInput={(event) => go(route.with({ search: event.currentTarget.value }), true)}
        />
      </div>
      {shared ? <List {...shared} search={search} /> : !failure && <Loading />}
      <CliHint command={`${noun} list`} />
      {shared && dialog?.render(shared)}
    </>
  );
}

function AuthenticationOff() {
  return (
    <>
      <PageHeader title="Access" />
      <Card>
        <Empty icon={ShieldOff} title="Authentication is off">
          Anyone who can reach this node can read and change all data, and manage the cluster.
        </Empty>
      </Card>
      <Card title="Turn on authentication and TLS">
        <ol class="stack access-steps">
          <li>
            Create certificates, with the id and host of each node.
            <pre>kvstore cert create n1=127.0.0.1</pre>
          </li>
          <li>
            Restart each node with its security directory.
            <pre>KVSTORE_SECURITY_DIR=security/n1 kvstore serve</pre>
          </li>
          <li>
            Create a token, open this console over https, and log in with the token.
            <pre>
              KVSTORE_SECURITY_DIR=security/admin kvstore token create admin --endpoint
              https://127.0.0.1:9090
            </pre>
          </li>
        </ol>
        <p class="muted small">
          To avoid downtime, follow “Secure a running cluster” in docs/security.md.
        </p>
      </Card>
    </>
  );
}
