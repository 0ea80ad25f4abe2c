package io.github.kvstore.client;

import java.nio.ByteBuffer;
import java.nio.ByteOrder;

/** XXH64 with seed 0, implemented here to spare applications a dependency. */
final class XxHash64 {
  private static final long P1 = 0x9E3779B185EBCA87L;
  private static final long P2 = 0xC2B2AE3D27D4EB4FL;
  private static final long P3 = 0x165667B19E3779F9L;
  private static final long P4 = 0x85EBCA77C2B2AE63L;
  private static final long P5 = 0x27D4EB2F165667C5L;

  private XxHash64() {}

  static long hash(byte[] bytes) {
    ByteBuffer input = ByteBuffer.wrap(bytes).order(ByteOrder.LITTLE_ENDIAN);
    long hash = (bytes.length >= 32 ? stripes(input) : P5) + bytes.length;
    while (input.remaining() >= 8) {
      hash = Long.rotateLeft(hash ^ round(0, input.getLong()), 27) * P1 + P4;
    }
    if (input.remaining() >= 4) {
      hash = Long.rotateLeft(hash ^ (Integer.toUnsignedLong(input.getInt()) * P1), 23) * P2 + P3;
    }
    while (input.hasRemaining()) {
      hash = Long.rotateLeft(hash ^ (Byte.toUnsignedLong(input.get()) * P5), 11) * P1;
    }
    hash = (hash ^ (hash >>> 33)) * P2;
    hash = (hash ^ (hash >>> 29)) * P3;
    return hash ^ (hash >>> 32);
  }

  @SuppressWarnings("ConstantOverflow") // The algorithm computes modulo 2^64.
  private static long stripes(ByteBuffer input) {
    long[] lanes = {P1 + P2, P2, 0, -P1};
    while (input.remaining() >= 32) {
      for (int i = 0; i < lanes.length; i++) {
        lanes[i] = round(lanes[i], input.getLong());
      }
    }
    long hash =
        Long.rotateLeft(lanes[0], 1)
            + Long.rotateLeft(lanes[1], 7)
            + Long.rotateLeft(lanes[2], 12)
            + Long.rotateLeft(lanes[3], 18);
    for (long lane : lanes) {
      hash = (hash ^ round(0, lane)) * P1 + P4;
    }
    return hash;
  }

  private static long round(long accumulator, long value) {
    return Long.rotateLeft(accumulator + value * P2, 31) * P1;
  }
}
