package scifs.jvm.runtime;

import java.lang.ref.Cleaner;
import java.lang.ref.Reference;
import java.lang.ref.ReferenceQueue;
import java.lang.ref.WeakReference;
import java.util.List;
import scifs.jvm.patch.Bridge;

/**
 * Shares exceptions and reference objects. Queues, cleaners and class values work separately in
 * each JVM.
 */
final class SpecialClasses {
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
            Referents.observe(mirror, Jdk.get(mirror, Reference.class, "referent"));
          }
        },
        new Customization(ReferenceQueue.class) {
          @Override
          protected void afterMaterialization(Object mirror) {
            Jdk.copyFields(new ReferenceQueue<>(), mirror, ReferenceQueue.class);
          }
        },
        new Customization(Cleaner.class) {
          @Override
          protected void afterMaterialization(Object mirror) {
            Cleaner template = Cleaner.create();
            Referents.retain(template);
            Jdk.copyFields(template, mirror, Cleaner.class);
          }
        },
        new Customization(ClassValue.class) {
          @Override
          protected void afterMaterialization(Object mirror) {
            ClassValue<?> template =
                new ClassValue<>() {
                  @Override
                  protected Object computeValue(Class<?> type) {
                    throw new AssertionError();
                  }
                };
            Jdk.copyFields(template, mirror, ClassValue.class);
          }
        });
  }

  @Bridge("java/lang/Throwable.getOurStackTrace")
  private static native StackTraceElement[] materializeStackTrace(Throwable exception);
}
