package scifs.jvm.job;

import scifs.jvm.runtime.monitor.ThreadContext;

/**
 * Places the threads in an array by their index. Programs with one such <em>team</em> for each
 * phase give the same part of their data to the members with the same index.
 */
public final class Teams {
  private Teams() {}

  /** Precedes {@code team[index].start()}, and leaves any exception to that expression. */
  public static void beforeStart(Object[] team, int index) {
    if (team == null || index < 0 || index >= team.length || !Job.isActive()) {
      return;
    }
    // Otherwise some ranks would get more threads of every team than others.
    boolean isBalanced = team.length % Job.size() == 0;
    if (isBalanced && team[index] instanceof Thread thread) {
      ThreadContext.of(thread).teamNode = (index + 1) % Job.size();
    }
  }
}
