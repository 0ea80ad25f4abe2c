package io.github.kvstore.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.kvstore.v1.GetRingResponse;
import io.github.kvstore.v1.KeyGroups;
import io.github.kvstore.v1.RingNode;
import io.github.kvstore.v1.RingShard;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;

/** An immutable map from keys to shards, and from shards to node addresses. */
record Ring(String epoch, KeyGroups groups, List<Placement> shards) {
  /** A shard's leader, or "" if unknown, and its replicas that are up. */
  record Placement(String leader, List<String> replicas) {}

  /** Returns null if the response is inconsistent. */
  static Ring parse(GetRingResponse response) {
    KeyGroups groups = response.getKeyGroups();
    if (response.getShards() < 1
        || response.getShards() != response.getPlacementsCount()
        || (response.hasKeyGroups()
            && (groups.getDelimiter().length() != 1 || groups.getSegments() < 1))) {
      return null;
    }
    List<RingNode> nodes = response.getNodesList();
    var shards = new ArrayList<Placement>();
    for (RingShard shard : response.getPlacementsList()) {
      if (shard.getShard() != shards.size()
          || Stream.concat(Stream.of(shard.getLeader()), shard.getReplicasList().stream())
              .anyMatch(index -> index < 0 || index >= nodes.size())) {
        return null;
      }
      shards.add(
          new Placement(
              shard.hasLeader() ? nodes.get(shard.getLeader()).getAddress() : "",
              shard.getReplicasList().stream()
                  .map(nodes::get)
                  .filter(RingNode::getUp)
                  .map(RingNode::getAddress)
                  .toList()));
    }
    return new Ring(Long.toUnsignedString(response.getEpoch()), groups, List.copyOf(shards));
  }

  Placement placementOf(String key) {
    return shards.get(shards.size() == 1 ? 0 : shardOf(groupOf(key, groups), shards.size()));
  }

  /** Returns the nodes' addresses. Leaders come first, because connections are limited. */
  Stream<String> addresses() {
    return Stream.concat(
            shards.stream().map(Placement::leader),
            shards.stream().flatMap(shard -> shard.replicas().stream()))
        .filter(address -> !address.isEmpty())
        .distinct();
  }

  /** Returns the part of a key that is hashed. */
  static String groupOf(String key, KeyGroups rule) {
    int end = -1;
    for (int i = 0; i < rule.getSegments(); i++) {
      end = key.indexOf(rule.getDelimiter(), end + 1);
      if (end < 0) {
        break;
      }
    }
    return end < 0 ? key : key.substring(0, end);
  }

  static int shardOf(String group, int shards) {
    long hash = XxHash64.hash(group.getBytes(UTF_8));
    // The high half of the unsigned product. Math.unsignedMultiplyHigh needs Java 18.
    return (int) Math.multiplyHigh(hash, shards) + (hash < 0 ? shards : 0);
  }
}
