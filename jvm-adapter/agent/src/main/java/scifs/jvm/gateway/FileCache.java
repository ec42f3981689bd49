package scifs.jvm.gateway;

import java.io.DataInputStream;
import java.io.FileInputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.BasicFileAttributes;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import scifs.jvm.runtime.mirror.Promotion;

/** Copies each file of a {@code --cache} directory into the shared heap once, on first use. */
final class FileCache {
  private static final int CHUNK_BYTES = 1 << 20;

  /** A file that was deleted may leave its key to a new one. */
  private static final Map<List<Object>, Memory> BY_VERSION = new HashMap<>();

  private FileCache() {}

  /** Returns null unless the file is in a cached directory and still has that path. */
  static synchronized Memory get(String path, Object fileKey) throws IOException {
    if (fileKey == null || !Directories.isCached(path) || !Files.exists(Path.of(path))) {
      return null;
    }
    BasicFileAttributes attributes = Files.readAttributes(Path.of(path), BasicFileAttributes.class);
    if (!fileKey.equals(attributes.fileKey())) {
      return null;
    }
    List<Object> version = List.of(fileKey, attributes.size(), attributes.lastModifiedTime());
    Memory copy = BY_VERSION.get(version);
    if (copy == null) {
      copy = read(path, attributes.size());
      BY_VERSION.put(version, copy);
    }
    return copy;
  }

  private static Memory read(String path, long size) throws IOException {
    Memory copy = new Memory(size);
    Promotion.share(copy);
    byte[] chunk = new byte[(int) Math.min(size, CHUNK_BYTES)];
    try (DataInputStream in = new DataInputStream(new FileInputStream(path))) {
      for (long offset = 0; offset < size; offset += chunk.length) {
        int count = (int) Math.min(chunk.length, size - offset);
        in.readFully(chunk, 0, count);
        copy.prepareToWrite(offset, count);
        copy.view(offset, count).put(chunk, 0, count);
      }
    }
    return copy;
  }
}
