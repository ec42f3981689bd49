package scifs.jvm.job;

import java.util.ArrayList;
import java.util.List;
import scifs.jvm.patch.Intercept;
import scifs.jvm.runtime.object.Addresses;

/**
 * Finds the threads of a group in all JVMs. A group of the application is shared together with its
 * first thread, while each JVM has its own main group.
 */
public final class ThreadGroups {
  private static final String GROUP = "java/lang/ThreadGroup.";

  private ThreadGroups() {}

  public static boolean isJobWide(ThreadGroup group) {
    return Job.isActive() && (group == Threads.mainGroup() || Addresses.isShared(group));
  }

  private static List<Thread> threadsOf(ThreadGroup group, boolean includesSubgroups) {
    List<Thread> members = new ArrayList<>();
    for (Thread thread : Job.current().threads.list()) {
      ThreadGroup own = thread.getThreadGroup();
      if (includesSubgroups ? group.parentOf(own) : group == own) {
        members.add(thread);
      }
    }
    return members;
  }

  @Intercept(value = GROUP + "activeCount", when = "isJobWide")
  public static int activeCount(ThreadGroup group) {
    return threadsOf(group, true).size();
  }

  @Intercept(value = GROUP + "enumerate([Ljava/lang/Thread;)", when = "isJobWide")
  public static int enumerateAll(ThreadGroup group, Thread[] into) {
    return enumerate(group, into, true);
  }

  @Intercept(value = GROUP + "enumerate([Ljava/lang/Thread;Z)", when = "isJobWide")
  public static int enumerate(ThreadGroup group, Thread[] into, boolean includesSubgroups) {
    List<Thread> members = threadsOf(group, includesSubgroups);
    int count = Math.min(members.size(), into.length);
    for (int i = 0; i < count; i++) {
      into[i] = members.get(i);
    }
    return count;
  }

  @Intercept(value = GROUP + "interrupt", when = "isJobWide")
  public static void interrupt(ThreadGroup group) {
    for (Thread thread : threadsOf(group, true)) {
      thread.interrupt();
    }
  }
}
