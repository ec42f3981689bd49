package scifs.jvm.runtime;

import java.lang.ref.Reference;
import java.lang.ref.ReferenceQueue;
import java.lang.ref.WeakReference;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.OnReturn;

/** Shares exceptions and reference objects. */
public final class SpecialClasses {
  /** Created on first use, because this class is initialized while the JVM starts. */
  private static Map<Object, Object> retained;

  private SpecialClasses() {}

  static List<Customization> all() {
    return List.of(
        new Customization(Throwable.class) {
          @Override
          protected void beforePromotion(Object exception) {
            materializeStackTrace((Throwable) exception);
          }
        },
        new Customization(Reference.class) {
          @Override
          protected void afterMaterialization(Object mirror) {
            Object none = Jdk.get(new WeakReference<>(null), Reference.class, "queue");
            Jdk.set(mirror, Reference.class, "queue", none);
            observe(mirror, Jdk.get(mirror, Reference.class, "referent"));
          }
        },
        new Customization(ReferenceQueue.class) {
          @Override
          protected void afterMaterialization(Object mirror) {
            initializeQueue(mirror);
          }
        });
  }

  /**
   * Keeps the mirror of a referent. The JVM would otherwise clear the reference, or finalize the
   * object, while the shared object is still in use.
   */
  @OnReturn("java/lang/ref/Reference.<init>(Ljava/lang/Object;Ljava/lang/ref/ReferenceQueue;)")
  public static void observe(Object reference, Object referent) {
    if (reference instanceof WeakHandle) {
      return;
    }
    if (referent instanceof SharedObject s && s.$scifs$address == 0) {
      s.$scifs$address = Addresses.OBSERVED;
    } else if (Addresses.isShared(referent)) {
      retain(referent);
    }
  }

  /** Keeps an object, and its counterpart in the shared heap, for as long as this JVM runs. */
  static synchronized void retain(Object object) {
    retained = retained == null ? new IdentityHashMap<>() : retained;
    retained.put(object, object);
  }

  @Bridge("java/lang/Throwable.getOurStackTrace")
  private static native StackTraceElement[] materializeStackTrace(Throwable exception);

  @Bridge("java/lang/ref/ReferenceQueue.<init>()")
  private static native void initializeQueue(Object queue);
}
