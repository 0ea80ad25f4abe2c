/** Spring Boot auto-configuration for the kvstore client, caches, sessions, health and metrics. */
package io.github.kvstore.spring;
