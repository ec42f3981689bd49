package scifs.jvm.runtime.mirror;

import java.util.ArrayList;
import java.util.List;
import scifs.jvm.runtime.object.WeakHandle;

/**
 * What all of a JVM's reference objects with the same referent have in common. It outlives the
 * referent's mirror, and says whether the shared object still exists. The heap's lock guards it
 * once it has an address.
 */
final class Anchor {
  /** Replaces the anchor of a reference that the program has cleared. */
  static final Anchor CLEARED = new Anchor();

  /** Zero until the referent gets an address, and again once a collection has found it dead. */
  volatile long address;

  /** The referent had no mirror at the start of the current collection, which will judge it. */
  boolean isSuspect;

  /** The references that the JVM has cleared, and that must not be enqueued yet. */
  final List<WeakHandle> deferred = new ArrayList<>();
}
