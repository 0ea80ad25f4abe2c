/** The kvstore client. Start with {@link io.github.kvstore.client.KvClient}. */
package io.github.kvstore.client;
