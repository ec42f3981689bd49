package scifs.jvm.job;

/**
 * Names the <em>site</em> of a thread, which it shares with the threads that do the same job in
 * this run and in later ones. The name consists of a pattern for {@code --place}, the class of the
 * thread's task, and the code that has started it.
 */
final class Sites {
  /** The site of the main thread, which is measured like any other but always runs on rank 0. */
  static final String MAIN = "main\t";

  /** Threads that are named after their input have a site each, so tables of sites need a limit. */
  static final int COUNT_MAX = 256;

  private Sites() {}

  /** The caller is the code that starts the thread, or null. */
  static String of(Thread thread, StackTraceElement caller) {
    // The name of a generated class may differ between runs, unlike that of its file.
    String origin = caller == null ? "" : " " + caller.getFileName() + ":" + caller.getLineNumber();
    Runnable task = ThreadInternals.task(thread);
    Class<?> type = (task != null ? task : thread).getClass();
    return generalize(thread.getName()) + '\t' + nameOf(type) + origin;
  }

  /**
   * A lambda is named after the class that contains it, because its own name differs between runs.
   */
  static String nameOf(Class<?> type) {
    String name = type.getName();
    int lambda = name.indexOf("$$Lambda");
    return lambda < 0 ? name : name.substring(0, lambda);
  }

  static String patternOf(String site) {
    return site.substring(0, site.indexOf('\t'));
  }

  /** Replaces counters and hashes with asterisks, as in {@code qtp*-*} and {@code Client@*-*}. */
  private static String generalize(String name) {
    StringBuilder pattern = new StringBuilder();
    int start = 0;
    while (start < name.length()) {
      int end = endOfNumber(name, start);
      if (end == start && !Character.isISOControl(name.charAt(start))) {
        pattern.append(name.charAt(start));
      } else if (pattern.isEmpty() || pattern.charAt(pattern.length() - 1) != '*') {
        pattern.append('*');
      }
      start = Math.max(end, start + 1);
    }
    return pattern.isEmpty() ? "*" : pattern.toString();
  }

  /** Returns the start if no number begins there. Only a whole word counts as a hexadecimal one. */
  private static int endOfNumber(String name, int start) {
    int end = endOfDigits(name, start, 16);
    boolean isWord = !isInWord(name, start - 1) && !isInWord(name, end);
    for (int i = start; isWord && i < end; i++) {
      if (Character.isDigit(name.charAt(i))) {
        return end;
      }
    }
    return endOfDigits(name, start, 10);
  }

  private static int endOfDigits(String name, int start, int radix) {
    int end = start;
    while (end < name.length() && Character.digit(name.charAt(end), radix) >= 0) {
      end++;
    }
    return end;
  }

  private static boolean isInWord(String name, int index) {
    return index >= 0 && index < name.length() && Character.isLetterOrDigit(name.charAt(index));
  }
}
