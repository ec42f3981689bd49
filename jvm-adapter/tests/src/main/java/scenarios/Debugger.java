package scenarios;

import com.sun.jdi.Bootstrap;
import com.sun.jdi.Method;
import com.sun.jdi.ReferenceType;
import com.sun.jdi.ThreadReference;
import com.sun.jdi.VirtualMachine;
import com.sun.jdi.connect.AttachingConnector;
import com.sun.jdi.connect.Connector;
import com.sun.jdi.event.BreakpointEvent;
import java.util.Map;

/** Debugs {@link Stuck#ticking} from outside the job, at each of the given ports in turn. */
public final class Debugger {
  private Debugger() {}

  public static void main(String[] ports) throws Exception {
    for (String port : ports) {
      VirtualMachine jvm = attach(port);
      boolean hasTicker =
          jvm.allThreads().stream().map(ThreadReference::name).anyMatch("ticker"::equals);
      System.out.println(port + ": " + (hasTicker ? stopInTick(jvm) : "no ticker"));
      jvm.dispose();
    }
  }

  private static VirtualMachine attach(String port) throws Exception {
    AttachingConnector connector =
        Bootstrap.virtualMachineManager().attachingConnectors().stream()
            .filter(candidate -> candidate.name().equals("com.sun.jdi.SocketAttach"))
            .findFirst()
            .orElseThrow();
    Map<String, Connector.Argument> arguments = connector.defaultArguments();
    arguments.get("hostname").setValue("127.0.0.1");
    arguments.get("port").setValue(port);
    return connector.attach(arguments);
  }

  /** Suspends all threads of the JVM at a breakpoint, and describes the call. */
  private static String stopInTick(VirtualMachine jvm) throws Exception {
    ReferenceType program = jvm.classesByName(Stuck.class.getName()).get(0);
    Method tick = program.methodsByName("tick").get(0);
    jvm.eventRequestManager().createBreakpointRequest(tick.location()).enable();
    while (true) {
      if (jvm.eventQueue().remove().eventIterator().next() instanceof BreakpointEvent event) {
        ThreadReference thread = event.thread();
        return thread.name() + " calls " + tick.name() + thread.frame(0).getArgumentValues();
      }
    }
  }
}
