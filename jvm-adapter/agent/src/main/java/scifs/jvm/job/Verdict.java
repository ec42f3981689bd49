package scifs.jvm.job;

/**
 * The decision to keep the threads of a site on rank 0. A run in which they compute adds to the
 * doubts, and the verdict lapses when those reach its patience.
 *
 * <p>That evidence is weak, because rank 0 cannot see every hand-over. Threads that meet at an
 * atomic counter seem to compute, for example. A verdict therefore survives a few such runs of the
 * command that has led to it, and more of them each time that it has lapsed by mistake.
 *
 * @param command the hash of the arguments with which the threads were chatty
 */
record Verdict(int patience, int doubts, int command) {
  private static final int IDLE_PATIENCE = 1;
  private static final int CHATTY_PATIENCE = 4;
  private static final int PATIENCE_FACTOR = 4;
  private static final int PATIENCE_MAX = 256;

  static Verdict ofIdle(int command) {
    return new Verdict(IDLE_PATIENCE, 0, command);
  }

  /** The previous verdict is that of the last run, or null. */
  static Verdict ofChatty(Verdict previous, int command) {
    int patience = CHATTY_PATIENCE;
    if (previous != null && !previous.isOfIdle()) {
      patience = previous.patience * (previous.hasLapsed() ? PATIENCE_FACTOR : 1);
    }
    return new Verdict(Math.min(patience, PATIENCE_MAX), 0, command);
  }

  boolean isOfIdle() {
    return patience == IDLE_PATIENCE;
  }

  boolean hasLapsed() {
    return doubts >= patience;
  }

  /** Other arguments probably mean other input, so one such run ends a new verdict. */
  Verdict doubted(int currentCommand) {
    return new Verdict(
        patience, doubts + (currentCommand == command ? 1 : CHATTY_PATIENCE), command);
  }
}
