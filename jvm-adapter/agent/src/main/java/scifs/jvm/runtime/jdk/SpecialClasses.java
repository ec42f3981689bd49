package scifs.jvm.runtime.jdk;

import java.lang.ref.Cleaner;
import java.lang.ref.Reference;
import java.lang.ref.ReferenceQueue;
import java.lang.ref.WeakReference;
import scifs.jvm.patch.Bridge;
import scifs.jvm.runtime.mirror.Referents;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.Customization;
import scifs.jvm.runtime.type.Shape;

/**
 * Shares exceptions and reference objects. Queues, cleaners and the JDK's class values work
 * separately in each JVM.
 */
public final class SpecialClasses {
  private SpecialClasses() {}

  /** Must be called before the first object is shared. */
  public static void install() {
    new Exceptions().install();
    new ReferenceObjects().install();
    new Queues().install();
    new Cleaners().install();
    new ClassValues().install();
    new Images.SurfaceReset().install();
  }

  private static final class Exceptions extends Customization {
    Exceptions() {
      super(Throwable.class);
    }

    @Override
    public void beforePromotion(Object exception) {
      // Only this JVM can decode the backtrace.
      materializeStackTrace((Throwable) exception);
    }
  }

  private static final class ReferenceObjects extends Customization {
    ReferenceObjects() {
      super(Reference.class);
    }

    @Override
    public void afterMaterialization(Object mirror) {
      // A reference without a queue has a special one.
      Object noQueue = Jdk.get(new WeakReference<>(null), Reference.class, "queue");
      Jdk.set(mirror, Reference.class, "queue", noQueue);
      // The methods of a phantom reference run in its own JVM, which also tracks the referent.
      if (!Shape.of(mirror.getClass()).isBound) {
        Referents.observe(mirror, Jdk.get(mirror, Reference.class, "referent"));
      }
    }
  }

  private static final class Queues extends Customization {
    Queues() {
      super(ReferenceQueue.class);
    }

    @Override
    public void afterMaterialization(Object mirror) {
      Jdk.copyFields(new ReferenceQueue<>(), mirror, ReferenceQueue.class);
    }
  }

  private static final class Cleaners extends Customization {
    Cleaners() {
      super(Cleaner.class);
    }

    @Override
    public void afterMaterialization(Object mirror) {
      Cleaner template = Cleaner.create();
      // The cleaner's thread would end once the template had been collected.
      Referents.retain(template);
      Jdk.copyFields(template, mirror, Cleaner.class);
    }
  }

  private static final class ClassValues extends Customization {
    ClassValues() {
      super(ClassValue.class);
    }

    @Override
    public void afterMaterialization(Object mirror) {
      ClassValue<?> template =
          new ClassValue<>() {
            @Override
            protected Object computeValue(Class<?> type) {
              throw new AssertionError();
            }
          };
      Jdk.copyFields(template, mirror, ClassValue.class);
    }
  }

  @Bridge("java/lang/Throwable.getOurStackTrace")
  private static native StackTraceElement[] materializeStackTrace(Throwable exception);
}
