package scifs.jvm.gateway;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodType;
import java.lang.reflect.Method;
import java.nio.ByteBuffer;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;
import scifs.jvm.job.Job;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.DirectHandles;

/** A method that is forwarded. Each JVM has its own instance. */
final class Callee {
  /** This many round trips take some ten seconds. */
  private static final long CALLS_BEFORE_WARNING = 10_000;

  private static final ClassValue<Map<String, Callee>> BY_CLASS =
      new ClassValue<>() {
        @Override
        protected Map<String, Callee> computeValue(Class<?> type) {
          return new ConcurrentHashMap<>();
        }
      };

  final Class<?> declaring;

  /** The method as a {@link Route} gets it. */
  final String key;

  final String name;
  final String descriptor;

  /** The method belongs to one of the JDK's classes for open files. */
  final boolean isOfFile;

  /** Null unless the method reads into a buffer or writes from one. */
  final Transfer transfer;

  private final Ordering ordering;
  private final boolean isStatic;
  private final AtomicLong forwarded = new AtomicLong();
  private volatile MethodHandle handle;

  private Callee(Class<?> declaring, String key) {
    this.declaring = declaring;
    this.key = key;
    isStatic = key.startsWith(Names.STATIC_METHOD);
    name = key.substring(isStatic ? Names.STATIC_METHOD.length() : 0, key.indexOf('('));
    descriptor = key.substring(key.indexOf('('));
    isOfFile = Descriptors.isFileClass(declaring);
    transfer = isStatic ? null : Transfer.of(declaring, name, descriptor);
    ordering = Ordering.of(declaring, name);
  }

  static Callee of(Class<?> declaring, String key) {
    Map<String, Callee> known = BY_CLASS.get(declaring);
    Callee callee = known.get(key);
    if (callee == null) {
      callee = new Callee(declaring, key);
      known.put(key, callee);
    }
    return callee;
  }

  /** Returns a static method that is not overloaded. */
  static Callee named(Class<?> declaring, String name) {
    Map<String, Callee> known = BY_CLASS.get(declaring);
    if (!known.containsKey(name)) {
      for (Method method : declaring.getDeclaredMethods()) {
        if (method.getName().equals(name)) {
          MethodType type =
              MethodType.methodType(method.getReturnType(), method.getParameterTypes());
          known.put(
              name, of(declaring, Names.STATIC_METHOD + name + type.toMethodDescriptorString()));
        }
      }
    }
    return known.get(name);
  }

  /** Counts a call from this JVM, and tells the user once if such calls slow the job down. */
  void countForwarded(int owner) {
    if (forwarded.incrementAndGet() != CALLS_BEFORE_WARNING || isOfGateway()) {
      return;
    }
    String advice = "keep the threads that call it there with --place PATTERN=" + owner;
    if (isOfFile) {
      advice = "use larger buffers, name the directory with --cache or --local, or " + advice;
    }
    Job.warnOnce(
        "forwarded calls",
        String.format(
            "rank %d has forwarded %d calls of %s.%s to rank %d, which is slow; %s",
            Job.rank(), CALLS_BEFORE_WARNING, declaring.getName(), name, owner, advice));
  }

  /** The buffers are those of {@link Transfer#buffersOf}, or null. */
  Ordering orderingOf(Object[] arguments, ByteBuffer[] buffers) {
    if (!isOfFile) {
      return ordering;
    }
    // A subclass may override what the method calls, and a buffer that is not copied is shared.
    boolean mayUseProgram =
        isStatic || arguments[0].getClass() != declaring || transfer != null && buffers == null;
    return mayUseProgram ? Ordering.BOTH_WAYS : ordering;
  }

  boolean isOfJdk() {
    return Jdk.contains(declaring.getModule()) && !isOfGateway();
  }

  boolean isOfGateway() {
    return declaring.getPackageName().equals(Callee.class.getPackageName());
  }

  /**
   * Returns whether the method may run code of the application that expects to be on the caller's
   * thread. A task of {@code Cluster.callAt} does not expect that.
   */
  boolean representsCaller() {
    return !isOfGateway() || declaring == Callers.class || declaring == ForwardedHandle.class;
  }

  /** Runs the method in this JVM. The caller has dispatched already, so this does not. */
  Object invoke(Object[] arguments) {
    try {
      if (handle == null) {
        handle = find();
      }
      return (Object) handle.invokeExact(arguments);
    } catch (Throwable e) {
      throw rethrow(e);
    }
  }

  private MethodHandle find() throws ReflectiveOperationException {
    MethodType type = MethodType.fromMethodDescriptorString(descriptor, declaring.getClassLoader());
    MethodHandle direct =
        isStatic
            ? DirectHandles.trustedLookup().findStatic(declaring, name, type)
            : DirectHandles.trustedLookup().findSpecial(declaring, name, type, declaring);
    MethodType generic = direct.type().generic();
    return direct
        .asFixedArity()
        .asType(generic)
        .asSpreader(Object[].class, generic.parameterCount());
  }

  /** Throws any exception, even a checked one. The result lets callers write {@code throw}. */
  static Error rethrow(Throwable exception) {
    Heap.U.throwException(exception);
    return new AssertionError(exception);
  }
}
