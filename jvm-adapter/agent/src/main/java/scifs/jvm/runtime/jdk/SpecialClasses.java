package scifs.jvm.runtime.jdk;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Cleaner;
import scifs.jvm.patch.Bridge;
import scifs.jvm.runtime.mirror.Referents;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.Customization;

/**
 * Shares exceptions and reference objects. Cleaners and the JDK's class values work separately in
 * each JVM.
 */
public final class SpecialClasses {
  private SpecialClasses() {}

  /** Must be called before the first object is shared. */
  public static void install() {
    new Exceptions().install();
    Referents.initialize();
    new Cleaners().install();
    new ClassValues().install();
  }

  private static final class Exceptions extends Customization {
    Exceptions() {
      super(Throwable.class);
    }

    @Override
    public void beforePromotion(Object exception) {
      // Only this JVM can decode the backtrace. The JDK's own method would lock the exception,
      // whose holder may be waiting for the heap's lock.
      Object backtrace = Jdk.get(exception, Throwable.class, "backtrace");
      Object trace = Jdk.get(exception, Throwable.class, "stackTrace");
      Object unassigned = Jdk.get(Throwable.class, Throwable.class, "UNASSIGNED_STACK");
      if (backtrace != null && (trace == null || trace == unassigned)) {
        int depth = U.getInt(exception, Jdk.offset(Throwable.class, "depth"));
        Object decoded = decode(Runtime.version().feature() < 19 ? exception : backtrace, depth);
        U.compareAndSetReference(
            exception, Jdk.offset(Throwable.class, "stackTrace"), trace, decoded);
      }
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

  @Bridge("java/lang/StackTraceElement.of(L")
  private static native StackTraceElement[] decode(Object exceptionOrBacktrace, int depth);
}
