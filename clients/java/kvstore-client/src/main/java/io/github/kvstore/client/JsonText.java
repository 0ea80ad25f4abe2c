package io.github.kvstore.client;

/**
 * Already encoded JSON, which bypasses the codec when it is passed as a value, patch or operand. It
 * cannot be nested in another value.
 *
 * @param text the JSON text
 */
public record JsonText(String text) {}
