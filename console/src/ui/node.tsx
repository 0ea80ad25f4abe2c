import type { Node } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { address } from "../route.js";
import { Badge, type Tone } from "./values.js";

const TONES: Record<string, Tone> = { up: "good", down: "bad", lost: "bad" };

export function NodeState({ node }: { node: Pick<Node, "state"> }) {
  return (
    <Badge dot tone={TONES[node.state] ?? "warn"}>
      {node.state}
    </Badge>
  );
}

export function NodeLink({ id }: { id: string }) {
  return <a href={address("node", { id })}>{id}</a>;
}
