package bench.applications;

import java.io.IOException;

/** An application is missing that only the user can provide. The message says how. */
public final class NotInstalled extends IOException {
  private static final long serialVersionUID = 1;

  NotInstalled(String remedy) {
    super(remedy);
  }
}
