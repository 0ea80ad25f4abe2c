package io.github.kvstore.spring;

import java.time.Duration;
import java.time.Instant;
import java.util.HashSet;
import java.util.Set;
import org.springframework.session.MapSession;
import org.springframework.session.Session;
import org.springframework.util.Assert;

/** One request's copy of a session, which tracks the changes since it was loaded or saved. */
public final class KvHttpSession implements Session {
  private final KvSessionRepository repository;

  // Guarded by this session's monitor, because asynchronous requests use several threads.
  final MapSession state;
  final Set<String> changedAttributes = new HashSet<>();
  String storedPrincipal;
  boolean stored;
  boolean accessed;
  boolean intervalChanged;

  KvHttpSession(KvSessionRepository repository, MapSession state, boolean stored) {
    this.repository = repository;
    this.state = state;
    this.stored = stored;
  }

  @Override
  public synchronized String getId() {
    return state.getId();
  }

  /**
   * Moves the stored session immediately. If the move waited for the next save, invalidating the
   * session before then would leave the old id valid.
   */
  @Override
  public synchronized String changeSessionId() {
    String id = repository.generateId();
    if (stored) {
      repository.move(state.getId(), id);
    }
    state.setId(id);
    return id;
  }

  @Override
  @SuppressWarnings("TypeParameterUnusedInFormals") // The interface requires this signature.
  public synchronized <T> T getAttribute(String name) {
    return state.getAttribute(name);
  }

  @Override
  public synchronized Set<String> getAttributeNames() {
    return state.getAttributeNames();
  }

  @Override
  public synchronized void setAttribute(String name, Object value) {
    state.setAttribute(name, value);
    changedAttributes.add(name);
  }

  @Override
  public void removeAttribute(String name) {
    setAttribute(name, null);
  }

  @Override
  public synchronized Instant getCreationTime() {
    return state.getCreationTime();
  }

  @Override
  public synchronized void setLastAccessedTime(Instant time) {
    // Spring Session calls this before it gives a session to a request.
    Assert.state(!SessionAliases.isAlias(getId()), "a session alias cannot be used as a cookie");
    state.setLastAccessedTime(time);
    accessed = true;
  }

  @Override
  public synchronized Instant getLastAccessedTime() {
    return state.getLastAccessedTime();
  }

  @Override
  public synchronized void setMaxInactiveInterval(Duration interval) {
    intervalChanged |= !interval.equals(state.getMaxInactiveInterval());
    state.setMaxInactiveInterval(interval);
  }

  @Override
  public synchronized Duration getMaxInactiveInterval() {
    return state.getMaxInactiveInterval();
  }

  @Override
  public synchronized boolean isExpired() {
    return state.isExpired();
  }
}
