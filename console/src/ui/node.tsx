import { address } from "../route.js";
import { isAway, isDegraded, type Member } from "../verdict.js";
import { Badge } from "./values.js";

export function NodeState({ node }: { node: Member }) {
  const state = node.state === "up" && isDegraded(node) ? "degraded" : node.state;
  return (
    <Badge dot tone={isAway(node) ? "bad" : state === "up" && !node.cordoned ? "good" : "warn"}>
      {node.cordoned ? `${state}, cordoned` : state}
    </Badge>
  );
}

export function NodeLink({ id }: { id: string }) {
  return <a href={address("node", { id })}>{id}</a>;
}
