package scenarios;

import java.awt.EventQueue;
import java.lang.management.ManagementFactory;
import java.util.logging.Level;
import javax.management.ObjectName;
import javax.management.timer.Timer;
import programs.Suite;

/** Changes static state of the JDK without calling a static setter. */
public final class LocalRegistries {
  @SuppressWarnings("serial")
  private static final class Audit extends Level {
    Audit() {
      super("AUDIT", 850);
    }
  }

  public static void main(String[] args) throws Exception {
    System.setProperty("java.awt.headless", "true");
    new Audit();
    ManagementFactory.getPlatformMBeanServer()
        .registerMBean(new Timer(), new ObjectName("scenarios:type=Timer"));
    Suite.remotely(() -> EventQueue.invokeAndWait(() -> {}));
  }
}
