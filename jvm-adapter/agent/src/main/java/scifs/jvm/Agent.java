package scifs.jvm;

import java.lang.instrument.ClassFileTransformer;
import java.lang.instrument.Instrumentation;
import java.security.ProtectionDomain;
import scifs.jvm.gateway.Gateway;
import scifs.jvm.job.Startup;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.jdk.Loading;

/**
 * Starts the adapter, all other classes of which are in the image of {@code java.base}. It also
 * intercepts the boot loader's other modules, which do not pass through {@code ClassLoader}.
 */
public final class Agent implements ClassFileTransformer {
  private Agent() {}

  public static void premain(String options, Instrumentation instrumentation) {
    Startup.run(Gateway::start);
    Agent agent = new Agent();
    // The first call resolves its classes through the application's loader. That loads further
    // classes, which fails if the call itself is for one of those.
    agent.transform(Object.class.getModule(), null, null, null, null, null);
    instrumentation.addTransformer(agent);
    instrumentation.setNativeMethodPrefix(agent, Names.NATIVE_PREFIX);
  }

  @Override
  public byte[] transform(
      Module module,
      ClassLoader loader,
      String name,
      Class<?> redefined,
      ProtectionDomain domain,
      byte[] bytes) {
    Loading.countClass();
    return loader != null || module == Object.class.getModule()
        ? null
        : Loading.rewriteBootClass(name, bytes);
  }
}
