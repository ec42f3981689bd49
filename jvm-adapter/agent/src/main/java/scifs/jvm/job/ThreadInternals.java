package scifs.jvm.job;

import static scifs.jvm.runtime.monitor.ThreadFields.hasHolder;
import static scifs.jvm.runtime.monitor.ThreadFields.holderOf;
import static scifs.jvm.runtime.monitor.ThreadFields.offsetInHolder;

import java.security.AccessControlContext;
import java.security.AccessController;
import java.security.DomainCombiner;
import java.security.ProtectionDomain;
import javax.security.auth.Subject;
import javax.security.auth.SubjectDomainCombiner;
import jdk.internal.misc.Unsafe;
import scifs.jvm.patch.Bridge;
import scifs.jvm.runtime.object.Jdk;

/** Reaches into the local state of a thread, whose representation changed in JDK 19. */
public final class ThreadInternals {
  private static final Unsafe U = Unsafe.getUnsafe();

  private static final String INHERITED_CONTEXT = "inheritedAccessControlContext";

  private ThreadInternals() {}

  public static Runnable task(Thread thread) {
    return (Runnable)
        U.getReference(holderOf(thread), offsetInHolder(thread, hasHolder() ? "task" : "target"));
  }

  static void setTask(Thread thread, Runnable task) {
    U.putReference(holderOf(thread), offsetInHolder(thread, hasHolder() ? "task" : "target"), task);
  }

  static long stackSize(Thread thread) {
    return U.getLong(holderOf(thread), offsetInHolder(thread, "stackSize"));
  }

  static long id(Thread thread) {
    return U.getLong(thread, U.objectFieldOffset(Thread.class, "tid"));
  }

  /** Copies the attributes that the JVM reads when it starts a thread. */
  static void configure(Thread thread, ThreadState state) {
    Jdk.set(thread, Thread.class, "name", state.name);
    Jdk.setLong(thread, Thread.class, "tid", state.id);
    U.putLong(holderOf(thread), offsetInHolder(thread, "stackSize"), state.stackSize);
    U.putInt(holderOf(thread), offsetInHolder(thread, "priority"), state.priority);
    U.putBoolean(holderOf(thread), offsetInHolder(thread, "daemon"), state.isDaemon);
  }

  /** Changes what the threads inherit that a running thread creates. */
  public static void setDaemon(Thread thread, boolean isDaemon) {
    U.putBoolean(holderOf(thread), offsetInHolder(thread, "daemon"), isDaemon);
    ThreadState state = Threads.stateOf(thread);
    if (state != null && state.isDaemon != isDaemon) {
      state.isDaemon = isDaemon;
    }
  }

  /** Sets the ID that the next thread of this JVM gets, at least. */
  static void setNextId(long id) {
    if (hasHolder()) {
      U.putLongVolatile(null, nextIdAddress(), id);
    } else {
      Jdk.setLong(Thread.class, Thread.class, "threadSeqNumber", id);
    }
  }

  /** Returns the subject that a thread has inherited, or null. Since JDK 24, none inherits one. */
  @SuppressWarnings("removal")
  static Subject subject(Thread thread) {
    if (Runtime.version().feature() >= 24) {
      return null;
    }
    return subjectOf(Jdk.get(thread, Thread.class, INHERITED_CONTEXT));
  }

  /** Returns whether the current thread runs with a subject or scoped values of its stack. */
  @SuppressWarnings("removal")
  static boolean hasBindings() {
    int version = Runtime.version().feature();
    if (version < 24
        && subjectOf(AccessController.getContext()) != subject(Thread.currentThread())) {
      return true;
    }
    Object snapshot = version < 21 ? null : scopedValues();
    return snapshot != null && Jdk.get(snapshot, snapshot.getClass(), "bindings") != null;
  }

  @Bridge("java/lang/ScopedValue.scopedValueBindings since 21")
  private static native Object scopedValues();

  @SuppressWarnings("removal")
  private static Subject subjectOf(Object context) {
    Object combiner =
        context == null ? null : Jdk.get(context, AccessControlContext.class, "combiner");
    return combiner instanceof SubjectDomainCombiner ofSubject ? ofSubject.getSubject() : null;
  }

  /** A mirror starts with the subject of whichever thread has created it, so null counts too. */
  @SuppressWarnings("removal")
  static void setSubject(Thread thread, Subject subject) {
    if (subject(thread) != subject) {
      // The domains matter only to a security manager, which a job cannot have.
      AccessControlContext empty = new AccessControlContext(new ProtectionDomain[0]);
      // This loads the messages of Subject, as doAs would have. The JDK fails if
      // a thread that has a subject is the first to load them.
      Subject.getSubject(empty);
      DomainCombiner combiner = subject == null ? null : new SubjectDomainCombiner(subject);
      Jdk.set(thread, Thread.class, INHERITED_CONTEXT, new AccessControlContext(empty, combiner));
    }
  }

  /** Keeps the local object of a thread that runs elsewhere from being retained, or retaining. */
  static void forget(Thread thread) {
    setTask(thread, null);
    if (!hasHolder()) {
      removeFromGroup(Jdk.get(thread, Thread.class, "group"), thread);
    }
  }

  @Bridge("java/lang/ThreadGroup.remove(Ljava/lang/Thread;) before 19")
  private static native void removeFromGroup(Object group, Thread thread);

  @Bridge("java/lang/Thread.interrupt()")
  public static native void interrupt(Thread thread);

  @Bridge("java/lang/Thread.isInterrupted()")
  static native boolean isInterrupted(Thread thread);

  @Bridge("java/lang/Thread.getState")
  static native Thread.State state(Thread thread);

  @Bridge("java/lang/Thread.getNextThreadIdOffset since 19")
  private static native long nextIdAddress();
}
