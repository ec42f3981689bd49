package scifs.jvm.runtime.jdk;

import scifs.jvm.rewrite.Assumptions;
import scifs.jvm.rewrite.ClassRewriter;
import scifs.jvm.rewrite.Hierarchy;
import scifs.jvm.rewrite.Patches;
import scifs.jvm.runtime.Native;

/**
 * Keeps rewritten classes for later runs, and for the other JVMs on this machine. The cache is in
 * the directory of the image, and is deleted with it.
 */
final class ClassCache {
  private final String directory;
  private final Patches patches;
  private volatile boolean hasFailed;

  ClassCache(String image, Patches patches) {
    this.directory = image.concat("/classes");
    this.patches = patches;
  }

  byte[] rewrite(String name, byte[] original, Hierarchy hierarchy) {
    byte[] saved = Native.loadCached(directory, name, original);
    byte[] rewritten = saved == null ? null : Assumptions.reuse(saved, original, hierarchy);
    if (rewritten != null) {
      return rewritten;
    }
    Assumptions assumptions = new Assumptions(hierarchy);
    rewritten = ClassRewriter.rewrite(original, false, assumptions, patches);
    if (!hasFailed) {
      save(name, original, assumptions.prependTo(rewritten));
    }
    return rewritten;
  }

  private void save(String name, byte[] original, byte[] entry) {
    String failure = Native.saveCached(directory, name, original, entry);
    if (failure != null) {
      hasFailed = true;
      System.err.println(failure);
    }
  }
}
