package io.github.kvstore.client;

import java.util.Optional;

/**
 * A key or a subfolder in a folder listing.
 *
 * @param name the full key, or the subfolder's prefix including the delimiter
 * @param entry the key's entry, or empty for a subfolder
 */
public record FolderItem(String name, Optional<Entry> entry) {}
