package scifs.jvm.job;

import java.security.CodeSource;
import java.security.ProtectionDomain;
import java.util.Arrays;
import scifs.jvm.runtime.barrier.ArrayCopies;

/**
 * What another JVM needs to define the same class. It never changes.
 *
 * @param bytes the rewritten class file, or null if the job has only one JVM
 * @param checksum the hash of the original class file
 */
record Definition(String name, byte[] bytes, int checksum, CodeSource source, ClassRecord record) {
  static Definition of(String name, byte[] original, byte[] rewritten, ProtectionDomain domain) {
    CodeSource source = domain == null ? null : domain.getCodeSource();
    byte[] kept = Job.size() > 1 ? rewritten : null;
    return new Definition(name, kept, Arrays.hashCode(original), source, new ClassRecord(name));
  }

  /** Returns the class file in an array that the JVM and the rewriter can read. */
  byte[] localBytes() {
    return (byte[]) ArrayCopies.localCopy(bytes, 0, bytes.length);
  }
}
