package scenarios;

import java.beans.Beans;
import java.time.ZoneId;
import programs.Suite;

/** Changes a setting that stays in one JVM, and lets the JDK change another for itself. */
public final class LocalSetting {
  public static void main(String[] args) {
    Suite.remotely(() -> ZoneId.of("Europe/Paris").getRules());
    Suite.remotely(() -> Beans.setDesignTime(true));
    Beans.setDesignTime(true);
  }
}
