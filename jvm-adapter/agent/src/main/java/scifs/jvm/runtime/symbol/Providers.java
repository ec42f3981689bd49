package scifs.jvm.runtime.symbol;

import java.security.Provider;
import java.security.Security;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;

/**
 * Names the security providers that each JVM loads from its JDK's configuration, and their
 * services. Those that the program creates are ordinary objects.
 */
public final class Providers {
  /** A provider stays here when the program removes it, because the program may add it again. */
  private static final Map<String, Provider> CONFIGURED = new ConcurrentHashMap<>();

  private Providers() {}

  /** A provider that the program has added is shared by the time that the JDK lists it. */
  @OnReturn("sun/security/jca/ProviderConfig.getProvider")
  public static Provider remember(Provider provider) {
    if (provider != null
        && !Addresses.isShared(provider)
        && Jdk.contains(provider.getClass().getModule())) {
      CONFIGURED.putIfAbsent(provider.getName(), provider);
    }
    return provider;
  }

  /** Returns the symbol of a provider or a service, or null if it has none. */
  static String describe(Object object) {
    if (object instanceof Provider provider && isConfigured(provider)) {
      return "provider " + provider.getName();
    } else if (object instanceof Provider.Service service && isConfigured(service.getProvider())) {
      String provider = service.getProvider().getName();
      return "service " + provider + " " + service.getType() + " " + service.getAlgorithm();
    }
    return null;
  }

  private static boolean isConfigured(Provider provider) {
    for (Provider configured : CONFIGURED.values()) {
      if (configured == provider) {
        return true;
      }
    }
    return false;
  }

  static Provider resolveProvider(String name) {
    Provider provider = CONFIGURED.get(name);
    if (provider == null) {
      provider = Security.getProvider(name);
    }
    if (provider == null) {
      throw new LinkageError(
          "the security provider "
              + name
              + " is missing in "
              + Heap.jvmName()
              + "; use the same java.security file everywhere");
    }
    return provider;
  }

  static Provider.Service resolveService(String details) {
    String[] words = details.split(" ", 3);
    return resolveProvider(words[0]).getService(words[1], words[2]);
  }
}
