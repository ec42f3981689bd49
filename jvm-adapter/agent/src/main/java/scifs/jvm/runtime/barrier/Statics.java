package scifs.jvm.runtime.barrier;

import java.util.Arrays;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.mirror.Changes;
import scifs.jvm.runtime.mirror.Materializer;
import scifs.jvm.runtime.mirror.Mirrors;
import scifs.jvm.runtime.mirror.Promotion;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Allocator;
import scifs.jvm.runtime.type.ClassPool;
import scifs.jvm.runtime.type.Layout;
import scifs.jvm.runtime.type.Shape;
import scifs.jvm.runtime.type.StaticFields;

/** Finds the static fields of the application's classes, and initializes each class once. */
public final class Statics {
  private Statics() {}

  /** Only the thread that initializes the class can find it without its statics. */
  private static StaticFields of(Class<?> owner) {
    Shape shape = Shape.of(owner);
    if (shape.statics == null) {
      shape.statics = attach(shape);
    }
    return shape.statics;
  }

  /** Finds the job's static fields of a class, or creates them. */
  private static StaticFields attach(Shape shape) {
    Layout layout = shape.computeStaticLayout();
    ClassPool.Entry entry = ClassPool.installed().entryOf(shape.type);
    Object mirror = entry.statics(null);
    if (mirror == null) {
      // Another JVM may do the same meanwhile, in which case the entry returns its object.
      mirror = entry.statics(allocate(layout, shape.type.getName()));
    }
    StaticFields statics = (StaticFields) mirror;
    statics.entry = entry;
    Materializer.attach(statics, shape.type, layout);
    return statics;
  }

  private static StaticFields allocate(Layout layout, String name) {
    StaticFields mirror = new StaticFields();
    Heap.retrying(() -> {
      mirror.$scifs$address = Allocator.statics(layout, name);
      Mirrors.add(mirror.$scifs$address, mirror);
      return 0;
    });
    return mirror;
  }

  /** The known mirror is null while a superclass is being initialized. */
  @ForceInline
  public static SharedObject mirror(SharedObject known, Class<?> owner) {
    return known != null ? known : of(owner);
  }

  /** Returns whether this JVM runs the class's initializer. If not, that has completed. */
  public static boolean claim(Class<?> owner) {
    ClassPool.Entry entry = of(owner).entry;
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    // Plain Java would show the unfinished class to this one thread, which a second JVM cannot do.
    if (isRunByCaller(context, entry)) {
      throw Heap.fail(
          "native code or another call that runs in "
              + Heap.jvmName()
              + " needs "
              + owner.getName()
              + ", whose initializer is waiting for it on another rank; use that class in the main"
              + " thread first");
    }
    boolean isFirst = entry.claim(owner);
    if (isFirst) {
      context.initializers.add(entry);
    }
    return isFirst;
  }

  private static boolean isRunByCaller(ThreadContext context, ClassPool.Entry entry) {
    for (long address : context.initializersOfCaller) {
      if (address == Addresses.find(entry)) {
        return true;
      }
    }
    return false;
  }

  /**
   * Returns the addresses of the entries of the classes whose initializers are waiting for the
   * current thread. They are its own, and those of the threads whose calls it is running.
   */
  public static long[] runningInitializers() {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    long[] inherited = context.initializersOfCaller;
    long[] addresses = Arrays.copyOf(inherited, inherited.length + context.initializers.size());
    for (int i = inherited.length; i < addresses.length; i++) {
      addresses[i] = Promotion.share(context.initializers.get(i - inherited.length));
    }
    return addresses;
  }

  public static void complete(Class<?> owner) {
    // The initializer has assigned the final fields without barriers.
    Changes.afterStore(of(owner));
    end(owner, true);
  }

  public static void fail(Class<?> owner) {
    end(owner, false);
  }

  private static void end(Class<?> owner, boolean isSuccessful) {
    ClassPool.Entry entry = of(owner).entry;
    ThreadContext.of(Thread.currentThread()).initializers.remove(entry);
    entry.complete(isSuccessful);
  }
}
