package io.github.kvstore.spring;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import io.github.kvstore.client.Condition;
import io.github.kvstore.client.Entry;
import io.github.kvstore.client.FieldTest;
import io.github.kvstore.client.KeyNotFoundException;
import io.github.kvstore.client.KeyRange;
import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.Op;
import io.github.kvstore.client.PutOptions;
import io.github.kvstore.client.RangeOptions;
import io.github.kvstore.client.Txn;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.time.Instant;
import java.util.Collection;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.session.FindByIndexNameSessionRepository;
import org.springframework.session.MapSession;
import org.springframework.session.PrincipalNameIndexResolver;
import org.springframework.session.SessionIdGenerator;
import org.springframework.session.UuidSessionIdGenerator;
import org.springframework.util.Assert;

/**
 * Stores each session as one document, whose TTL implements the inactivity timeout.
 *
 * <p>Only the first save creates the document. Later saves send their changes as a merge patch, so
 * concurrent requests keep each other's attributes, and a slow request cannot revive a session
 * after logout, expiry or an id change.
 *
 * <p>The user name is a field of the document, which the nodes filter on. It therefore moves,
 * expires and is deleted atomically with the session.
 */
public final class KvSessionRepository implements FindByIndexNameSessionRepository<KvHttpSession> {
  private static final Log LOG = LogFactory.getLog(KvSessionRepository.class);
  // Not the application's mapper, whose settings could drop the nulls that remove attributes.
  private static final ObjectMapper JSON = new ObjectMapper();
  private static final String CREATED = "created";
  private static final String ACCESSED = "accessed";
  private static final String INTERVAL = "maxInactiveInterval";
  private static final String ATTRIBUTES = "attributes";
  private static final String PRINCIPAL = "principal";
  private static final String SECURITY_CONTEXT = "SPRING_SECURITY_CONTEXT";
  private static final List<String> PRINCIPAL_ATTRIBUTES =
      List.of(PRINCIPAL_NAME_INDEX_NAME, SECURITY_CONTEXT);
  private static final PrincipalNameIndexResolver<KvHttpSession> PRINCIPALS =
      new PrincipalNameIndexResolver<>();

  private final KvClient client;
  private final String prefix;
  private final AttributeCodec codec;
  private Duration defaultInterval = MapSession.DEFAULT_MAX_INACTIVE_INTERVAL;
  private SessionIdGenerator ids = UuidSessionIdGenerator.getInstance();

  /**
   * Creates a repository.
   *
   * @param trustedPackages the packages or classes of attributes, apart from JDK value types and
   *     Spring Security
   * @param loader the loader of those classes
   */
  public KvSessionRepository(
      KvClient client, String keyPrefix, Collection<String> trustedPackages, ClassLoader loader) {
    this.client = client;
    this.prefix = keyPrefix;
    this.codec = new AttributeCodec(trustedPackages, loader);
  }

  /** Sets the timeout of new sessions, 30 minutes by default. A negative value disables expiry. */
  public void setDefaultMaxInactiveInterval(Duration interval) {
    Assert.isTrue(
        !interval.isZero(),
        "the session timeout is 0, but must be positive, or negative for no expiry");
    defaultInterval = interval;
  }

  /** Sets the source of session ids, which are random UUIDs by default. */
  public void setSessionIdGenerator(SessionIdGenerator generator) {
    ids = Objects.requireNonNull(generator);
  }

  @Override
  public KvHttpSession createSession() {
    var state = new MapSession(generateId());
    state.setMaxInactiveInterval(defaultInterval);
    return new KvHttpSession(this, state, false);
  }

  @Override
  public void save(KvHttpSession session) {
    synchronized (session) {
      String key = key(session.getId());
      Duration interval = session.getMaxInactiveInterval();
      if (interval.isZero()) {
        client.delete(key);
      } else if (!session.stored) {
        client.putText(key, changes(session).toString(), expiry(interval).withIfVersion(0));
      } else if (session.intervalChanged) {
        updateWithInterval(key, session);
      } else if (session.accessed || !session.changedAttributes.isEmpty()) {
        update(key, session);
      }
      // The servlet filter saves twice per request, and the second save usually has no changes.
      session.stored = true;
      session.storedPrincipal = principal(session);
      session.accessed = false;
      session.intervalChanged = false;
      session.changedAttributes.clear();
    }
  }

  @Override
  public KvHttpSession findById(String id) {
    return client.get(key(id)).map(entry -> read(entry, id)).orElse(null);
  }

  /**
   * Finds a user's sessions. The current request's session has its own id. The others have aliases,
   * which this repository accepts in place of ids, but which are not valid cookies.
   */
  @Override
  public Map<String, KvHttpSession> findByIndexNameAndIndexValue(String indexName, String user) {
    Map<String, KvHttpSession> found = new LinkedHashMap<>();
    if (!PRINCIPAL_NAME_INDEX_NAME.equals(indexName) || user == null) {
      return found;
    }

    for (FieldTest[] filter : searchFilters(user)) {
      collect(found, user, filter);
    }
    return found;
  }

  /**
   * Returns the filters that together find a user's sessions. Each selects one range of the index
   * in docs/spring-boot.md, and none of those ranges contains an anonymous session.
   */
  static List<FieldTest[]> searchFilters(String user) {
    String principal = "/" + PRINCIPAL;
    String context = "/" + ATTRIBUTES + "/" + SECURITY_CONTEXT;
    String name = "/" + ATTRIBUTES + "/" + PRINCIPAL_NAME_INDEX_NAME;

    // Release 0.3.0 did not write the field. Its sessions go first, because a save adds the field.
    FieldTest noPrincipal = FieldTest.absent(principal);
    return List.of(
        new FieldTest[] {noPrincipal, FieldTest.absent(context), FieldTest.exists(name)},
        new FieldTest[] {noPrincipal, FieldTest.exists(context)},
        new FieldTest[] {FieldTest.equal(principal, Keys.sha256(user))});
  }

  private void collect(Map<String, KvHttpSession> found, String user, FieldTest... filter) {
    String currentId = SessionAliases.currentId();
    String currentKey = currentId == null ? null : key(currentId);

    try (Stream<Entry> entries =
        client.range(KeyRange.prefix(prefix), RangeOptions.filter(filter))) {
      entries.forEach(entry -> {
        String id = entry.key().equals(currentKey) ? currentId : alias(entry);
        // Another application's prefix may start with this one.
        KvHttpSession session = key(id).equals(entry.key()) ? read(entry, id) : null;
        if (session != null && user.equals(PRINCIPALS.resolveIndexValueFor(session))) {
          found.put(id, session);
        }
      });
    }
  }

  private String alias(Entry entry) {
    return SessionAliases.alias(
        entry.key().substring(prefix.length()), parse(entry).path(CREATED).asText());
  }

  /** Returns null if the session is unreadable, or if the id is an incorrect alias. */
  private KvHttpSession read(Entry entry, String id) {
    try {
      if (SessionAliases.isAlias(id) && !id.equals(alias(entry))) {
        return null;
      }

      ObjectNode document = parse(entry);
      var state = new MapSession(id);
      state.setCreationTime(Instant.parse(document.required(CREATED).asText()));
      state.setLastAccessedTime(Instant.parse(document.required(ACCESSED).asText()));
      state.setMaxInactiveInterval(interval(document));

      var budget = new DeserializationBudget();
      for (var attribute : document.required(ATTRIBUTES).properties()) {
        state.setAttribute(attribute.getKey(), codec.decode(attribute.getValue().asText(), budget));
      }

      var session = new KvHttpSession(this, state, true);
      session.storedPrincipal = document.path(PRINCIPAL).textValue();
      return session;
    } catch (IOException | ClassNotFoundException | RuntimeException e) {
      // Dropping only one attribute could remove a restriction, such as a pending second factor.
      LOG.warn(
          "Ignoring the unreadable session "
              + key(id)
              + ": "
              + NestedExceptionUtils.getMostSpecificCause(e));
      return null;
    }
  }

  @Override
  public void deleteById(String id) {
    client.delete(key(id));
  }

  String generateId() {
    return ids.generate();
  }

  /** Atomically gives a session a new id, unless the session has ended. */
  void move(String oldId, String newId) {
    client.transactWithoutResult(txn -> {
      txn.get(key(oldId))
          .ifPresent(entry -> {
            txn.putText(key(newId), entry.text(), expiry(interval(parse(entry))));
            txn.delete(key(oldId));
          });
    });
  }

  /** Takes two writes, because a patch keeps the TTL and a transaction writes a key only once. */
  private void update(String key, KvHttpSession session) {
    try {
      client.mergePatchText(key, changes(session).toString());
    } catch (KeyNotFoundException ended) {
      return;
    }

    Duration interval = session.getMaxInactiveInterval();
    if (!interval.isNegative() && !SessionAliases.isAlias(session.getId())) {
      // If another request has changed the interval, that request has also set the TTL.
      client.txn(
          Txn.create()
              .when(Condition.field(key, FieldTest.equal("/" + INTERVAL, interval.toString())))
              .then(Op.touch(key, interval)));
    }
  }

  /** Rewrites the document, so that the interval and the TTL change atomically. */
  private void updateWithInterval(String key, KvHttpSession session) {
    ObjectNode changes = changes(session);
    Duration interval = session.getMaxInactiveInterval();
    client.transactWithoutResult(txn -> {
      txn.get(key)
          .ifPresent(
              entry -> txn.putText(key, merge(parse(entry), changes).toString(), expiry(interval)));
    });
  }

  /** Returns the unsaved changes as a merge patch. */
  private ObjectNode changes(KvHttpSession session) {
    ObjectNode patch = JSON.createObjectNode();
    if (!session.stored) {
      patch.put(CREATED, session.getCreationTime().toString());
    }
    if (!session.stored || session.accessed) {
      patch.put(ACCESSED, session.getLastAccessedTime().toString());
    }
    if (!session.stored || session.intervalChanged) {
      patch.put(INTERVAL, session.getMaxInactiveInterval().toString());
    }

    String principal = principal(session);
    boolean assigned =
        session.stored && !Collections.disjoint(session.changedAttributes, PRINCIPAL_ATTRIBUTES);
    if (assigned || !Objects.equals(principal, session.storedPrincipal)) {
      patch.put(PRINCIPAL, principal);
    }

    ObjectNode attributes = patch.putObject(ATTRIBUTES);
    for (String name : session.stored ? session.changedAttributes : session.getAttributeNames()) {
      Object value = session.getAttribute(name);
      attributes.put(name, value == null ? null : codec.encode(name, value));
    }
    return patch;
  }

  /** Returns the hash of the user name, which always fits in a filter, or null without a user. */
  private static String principal(KvHttpSession session) {
    String user = PRINCIPALS.resolveIndexValueFor(session);
    return user == null ? null : Keys.sha256(user);
  }

  private static ObjectNode merge(ObjectNode document, JsonNode patch) {
    for (var field : patch.properties()) {
      if (field.getValue().isNull()) {
        document.remove(field.getKey());
      } else if (field.getValue().isObject()) {
        merge(document.withObjectProperty(field.getKey()), field.getValue());
      } else {
        document.set(field.getKey(), field.getValue());
      }
    }
    return document;
  }

  /** Hashes the id, because it is a credential, and keys appear in listings and audit logs. */
  private String key(String id) {
    return prefix + SessionAliases.hash(id);
  }

  private static PutOptions expiry(Duration interval) {
    return interval.isNegative() ? PutOptions.defaults() : PutOptions.ttl(interval);
  }

  private static Duration interval(ObjectNode document) {
    return Duration.parse(document.required(INTERVAL).asText());
  }

  private static ObjectNode parse(Entry entry) {
    try {
      return JSON.readValue(entry.text(), ObjectNode.class);
    } catch (JsonProcessingException e) {
      throw new UncheckedIOException(e);
    }
  }
}
