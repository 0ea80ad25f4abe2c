package io.github.kvstore.spring;

import java.io.IOException;
import java.io.ObjectOutputStream;
import java.io.OutputStream;
import java.sql.SQLException;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Set;
import java.util.function.Predicate;

/**
 * Replaces selected causes of exceptions with JDK exceptions that have the same text and stack
 * trace. Spring Security stores the exception of a failed login, whose causes can come from any
 * driver or library.
 */
final class AttributeOutputStream extends ObjectOutputStream {
  private final Set<Throwable> causes = Collections.newSetFromMap(new IdentityHashMap<>());
  private final Predicate<Throwable> replace;

  AttributeOutputStream(OutputStream out, Predicate<Throwable> replace) throws IOException {
    super(out);
    this.replace = replace;
    enableReplaceObject(true);
  }

  @Override
  protected Object replaceObject(Object value) {
    if (!(value instanceof Throwable error)) {
      return value;
    }

    causes.add(error.getCause());
    Collections.addAll(causes, error.getSuppressed());
    if (error instanceof SQLException sql) {
      causes.add(sql.getNextException());
    }
    return causes.contains(error) && replace.test(error) ? substitute(error) : error;
  }

  private static Throwable substitute(Throwable error) {
    Throwable copy =
        switch (error) {
          case SQLException sql -> {
            // Spring's and Hibernate's exceptions cast their cause to this class.
            var sqlCopy = new SQLException(sql.toString(), sql.getSQLState(), sql.getErrorCode());
            sqlCopy.setNextException(sql.getNextException());
            yield sqlCopy;
          }
          case IOException _ -> new IOException(error.toString());
          default -> new RuntimeException(error.toString());
        };

    copy.initCause(error.getCause());
    copy.setStackTrace(error.getStackTrace());
    for (Throwable suppressed : error.getSuppressed()) {
      copy.addSuppressed(suppressed);
    }
    return copy;
  }
}
