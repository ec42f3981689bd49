package scifs.jvm.rewrite;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HashSet;
import java.util.Set;
import org.objectweb.asm.ClassReader;

/**
 * Records what rewriting one class has learned about others. The result can be used again in any
 * run in which the same holds.
 */
public final class Assumptions extends Hierarchy {
  // Each fact is one of these letters, a class's name and a fingerprint. No name has a semicolon.
  private static final char ORIGIN = 'O';
  private static final char DECLARATION = 'D';
  private static final char INITIALIZED = 'I';
  private static final char COMPANIONS = 'C';

  private final Hierarchy source;
  private final Set<String> recorded = new HashSet<>();
  private final StringBuilder facts = new StringBuilder();

  public Assumptions(Hierarchy source) {
    this.source = source;
  }

  private void record(char kind, String name) {
    String subject = String.valueOf(kind).concat(name);
    if (recorded.add(subject)) {
      facts.append(subject).append(';').append(fingerprint(source, kind, name)).append(';');
    }
  }

  private static long fingerprint(Hierarchy hierarchy, char kind, String name) {
    return switch (kind) {
      case ORIGIN -> hierarchy.isJdk(name) ? 1 : 0;
      case INITIALIZED -> hierarchy.isInitialized(name) ? 1 : 0;
      case COMPANIONS -> hierarchy.definesCompanions() ? 1 : 0;
      default -> {
        ClassInfo info = hierarchy.find(name);
        yield info == null ? 0 : info.fingerprint();
      }
    };
  }

  /** Returns the facts, followed by the class file. */
  public byte[] prependTo(byte[] rewritten) {
    byte[] text = facts.toString().getBytes(StandardCharsets.UTF_8);
    return ByteBuffer.allocate(Integer.BYTES + text.length + rewritten.length)
        .putInt(text.length)
        .put(text)
        .put(rewritten)
        .array();
  }

  /** Returns the class file in a result of {@link #prependTo}, or null if a fact has changed. */
  public static byte[] reuse(byte[] saved, byte[] original, Hierarchy hierarchy) {
    hierarchy.define(new ClassReader(original), false);
    int length = ByteBuffer.wrap(saved).getInt();
    String[] words = new String(saved, Integer.BYTES, length, StandardCharsets.UTF_8).split(";");
    for (int i = 0; i + 1 < words.length; i += 2) {
      long actual = fingerprint(hierarchy, words[i].charAt(0), words[i].substring(1));
      if (actual != Long.parseLong(words[i + 1])) {
        return null;
      }
    }
    return Arrays.copyOfRange(saved, Integer.BYTES + length, saved.length);
  }

  @Override
  ClassInfo define(ClassReader reader, boolean isHidden) {
    ClassInfo info = source.define(reader, isHidden);
    // Its layout depends on its superclasses.
    record(DECLARATION, info.name);
    return info;
  }

  @Override
  protected Hierarchy delegateFor(String name) {
    // The JDK's classes are the same for as long as the image is.
    if (!isJdk(name)) {
      record(DECLARATION, name);
    }
    return source;
  }

  @Override
  protected byte[] read(String name) {
    throw new AssertionError("every class is delegated");
  }

  @Override
  protected boolean isJdk(String name) {
    record(ORIGIN, name);
    return source.isJdk(name);
  }

  @Override
  protected boolean mayBeGuarded(String owner, String method, String descriptor) {
    record(ORIGIN, owner);
    return source.mayBeGuarded(owner, method, descriptor);
  }

  @Override
  protected boolean isInitialized(String name) {
    boolean isInitialized = source.isInitialized(name);
    // Code that does not count on it is correct either way.
    if (isInitialized) {
      record(INITIALIZED, name);
    }
    return isInitialized;
  }

  @Override
  protected boolean definesCompanions() {
    record(COMPANIONS, "");
    return source.definesCompanions();
  }

  @Override
  protected void load(String name) {
    source.load(name);
  }
}
