package scifs.jvm.runtime.mirror;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodType;
import java.lang.invoke.VarHandle;
import java.lang.reflect.Executable;
import java.lang.reflect.Field;
import scifs.jvm.runtime.mirror.WeakStripes.Stripe;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.object.States;
import scifs.jvm.runtime.object.WeakHandle;

/** Has the {@link Anchor} of each referent without an address, in a weak hash table by identity. */
final class Observations {
  static final class Entry extends WeakHandle {
    /** Null if something depends on the lifetime of this very instance, which no anchor extends. */
    Anchor anchor = new Anchor();

    Entry(Object object) {
      super(object);
    }
  }

  private static final WeakStripes<Entry> STRIPES = new WeakStripes<>();

  private Observations() {}

  /** Returns false if the address of the object belongs in the side table. */
  static boolean usesAddressField(Object object) {
    return object instanceof SharedObject && !isMember(object) && !isOfInvocation(object);
  }

  /** Each copy of a method or field has a symbol of its own, from which it can be created again. */
  static boolean isMember(Object object) {
    return object instanceof Executable || object instanceof Field;
  }

  /**
   * The JDK has weak caches of these objects, and consults them to create one. Their references
   * must therefore not create a new mirror, and keep the instance instead.
   */
  static boolean isOfInvocation(Object object) {
    return object instanceof MethodHandle
        || object instanceof VarHandle
        || object instanceof MethodType;
  }

  /**
   * Returns the anchor of an object, or null if it cannot have one here. The object may be getting
   * an address right now, so the caller must look for that afterwards.
   */
  static Anchor observe(Object object, boolean needsInstance) {
    if (usesAddressField(object)) {
      return observeInstance((SharedObject) object, needsInstance);
    }
    // This gives an array a hash, so its address will go into the side table.
    int hash = System.identityHashCode(object);
    Stripe<Entry> stripe = STRIPES.ofHash(hash);
    synchronized (stripe) {
      Entry entry = find(stripe, object, hash);
      if (entry == null && Addresses.find(object) == 0) {
        entry = add(stripe, object, hash);
      }
      return use(entry, needsInstance);
    }
  }

  /** The instance gets no identity hash, because a constant of the JDK is yet to get the job's. */
  private static Anchor observeInstance(SharedObject instance, boolean needsInstance) {
    if (instance.$scifs$address == 0) {
      Stripe<Entry> own = STRIPES.ofThread();
      // A thread that finds the key locks the same stripe, and so waits for the entry.
      synchronized (own) {
        int key = own.newHash();
        if (States.replace(instance, 0, States.observed(key))) {
          return use(add(own, instance, key), needsInstance);
        }
      }
    }
    long state = instance.$scifs$address;
    if (!States.hasKey(state)) {
      return null;
    }
    Stripe<Entry> stripe = STRIPES.ofHash(States.keyOf(state));
    synchronized (stripe) {
      return use(find(stripe, instance, States.keyOf(state)), needsInstance);
    }
  }

  /** Returns the anchor for a new reference. The entry may be null. */
  private static Anchor use(Entry entry, boolean needsInstance) {
    if (entry != null && needsInstance) {
      entry.anchor = null;
    }
    return entry == null ? null : entry.anchor;
  }

  static boolean contains(Object object, int hash) {
    Stripe<Entry> stripe = STRIPES.ofHash(hash);
    synchronized (stripe) {
      return find(stripe, object, hash) != null;
    }
  }

  /** Returns null if no new mirror may replace the object. An instance's hash is its key. */
  static Anchor anchorOf(Object object, int hash) {
    Stripe<Entry> stripe = STRIPES.ofHash(hash);
    synchronized (stripe) {
      Entry entry = find(stripe, object, hash);
      return entry == null ? null : entry.anchor;
    }
  }

  private static Entry find(Stripe<Entry> stripe, Object object, int hash) {
    for (int i = stripe.first(hash); i != WeakTable.END; i = stripe.next(i)) {
      if (stripe.at(i).refersTo(object)) {
        return stripe.at(i);
      }
    }
    return null;
  }

  private static Entry add(Stripe<Entry> stripe, Object object, int hash) {
    Entry entry = new Entry(object);
    stripe.add(entry, hash);
    return entry;
  }
}
