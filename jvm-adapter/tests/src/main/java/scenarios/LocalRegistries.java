package scenarios;

import java.awt.EventQueue;
import java.io.OutputStream;
import java.lang.management.ManagementFactory;
import java.lang.ref.Cleaner;
import java.nio.ByteBuffer;
import java.nio.channels.Channels;
import java.nio.channels.WritableByteChannel;
import java.util.logging.Level;
import javax.management.ObjectName;
import javax.management.timer.Timer;
import javax.net.ssl.SSLContext;
import programs.Suite;

/** Depends on the state of one JVM without calling a static setter. */
public final class LocalRegistries {
  @SuppressWarnings("serial")
  private static final class Audit extends Level {
    Audit() {
      super("AUDIT", 850);
    }
  }

  private static final class Inquirer extends OutputStream {
    @Override
    public void write(int value) {
      Thread.currentThread();
      new Thread().start();
    }
  }

  private static final class Finalizable {
    @Override
    @SuppressWarnings({"deprecation", "removal"})
    protected void finalize() {
      System.out.println("finalized");
    }
  }

  public static void main(String[] args) throws Exception {
    System.setProperty("java.awt.headless", "true");
    Suite.compute(new Finalizable()::hashCode);
    Cleaner.create(Thread::new);
    new Audit();
    ManagementFactory.getPlatformMBeanServer()
        .registerMBean(new Timer(), new ObjectName("scenarios:type=Timer"));
    Suite.remotely(() -> EventQueue.invokeAndWait(() -> {}));
    WritableByteChannel channel = Channels.newChannel(new Inquirer());
    Suite.remotely(() -> channel.write(ByteBuffer.allocate(1)));
    Suite.compute(ModuleLayer.boot()::hashCode);
    Suite.compute(SSLContext.getInstance("TLS")::hashCode);
    Suite.compute(ManagementFactory.getThreadMXBean()::hashCode);
    Suite.compute(SSLContext.getDefault()::hashCode);
  }
}
