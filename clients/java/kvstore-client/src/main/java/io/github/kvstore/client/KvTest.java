package io.github.kvstore.client;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.extension.ExtendWith;

/**
 * Gives a JUnit Jupiter class a real node, through parameters of the types {@link KvClient}, {@link
 * AsyncKvClient} and {@link KvTestServer}.
 *
 * <p>Each test gets an empty node, so tests can run in parallel. If the constructor or a {@code
 * BeforeAll} method has such a parameter, all tests of the class share that node instead.
 *
 * <p>In a Spring test with the starter, the node belongs to the application context, and the three
 * types are beans to autowire.
 */
@Documented
@Inherited
@Retention(RetentionPolicy.RUNTIME)
@Target(ElementType.TYPE)
@ExtendWith(KvTestExtension.class)
public @interface KvTest {
  /** The node's settings, each as {@code key=value}. */
  String[] settings() default {};
}
