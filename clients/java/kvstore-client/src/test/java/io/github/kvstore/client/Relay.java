package io.github.kvstore.client;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicLong;

/** A TCP relay that can act as a frozen node, which accepts connections but never responds. */
final class Relay implements AutoCloseable {
  private final ServerSocket server = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());
  private final List<Socket> sockets = new CopyOnWriteArrayList<>();
  private final AtomicLong bytesLeft = new AtomicLong(Long.MAX_VALUE);
  private final Set<Socket> forgotten = ConcurrentHashMap.newKeySet();
  private volatile Duration handshakeDelay = Duration.ZERO;

  Relay(Address target) throws IOException {
    Threads.POOL.execute(() -> accept(target));
  }

  String address() {
    return "127.0.0.1:" + server.getLocalPort();
  }

  boolean isFrozen() {
    return bytesLeft.get() <= 0;
  }

  void freeze() {
    freezeAfter(0);
  }

  void freezeAfter(long bytes) {
    bytesLeft.set(bytes);
  }

  /** Drops the data of the open connections without closing them, as a NAT gateway may. */
  void forgetConnections() {
    forgotten.addAll(sockets);
  }

  /** Holds the node's first bytes on each new connection. */
  void delayHandshakes(Duration delay) {
    handshakeDelay = delay;
  }

  int acceptedConnections() {
    return sockets.size() / 2;
  }

  private void accept(Address target) {
    try {
      while (true) {
        Socket client = server.accept();
        sockets.add(client);
        var node = new Socket(target.host(), target.port());
        sockets.add(node);

        Threads.POOL.execute(() -> forward(client, node));
        Threads.schedule(
            () -> Threads.POOL.execute(() -> forward(node, client)), handshakeDelay.toNanos());
      }
    } catch (IOException expected) {
      // The relay was closed.
    }
  }

  private void forward(Socket from, Socket to) {
    byte[] buffer = new byte[8192];
    try {
      to.setTcpNoDelay(true);
      int count;
      while ((count = from.getInputStream().read(buffer)) > 0 && bytesLeft.addAndGet(-count) >= 0) {
        if (!forgotten.contains(from)) {
          to.getOutputStream().write(buffer, 0, count);
        }
      }
    } catch (IOException expected) {
      // The connection was closed.
    }
  }

  @Override
  public void close() throws IOException {
    server.close();
    for (Socket socket : sockets) {
      socket.close();
    }
  }
}
