package scifs.jvm.job;

import java.security.Provider;
import java.security.Security;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.mirror.Promotion;

/** Gives all JVMs the same list of security providers, and the same security properties. */
public final class SecuritySettings {
  private SecuritySettings() {}

  @Redirect(value = "java/security/Security.addProvider", applicationOnly = true)
  public static int addProvider(Provider provider) {
    return insertProviderAt(provider, 0);
  }

  @Redirect(value = "java/security/Security.insertProviderAt", applicationOnly = true)
  public static int insertProviderAt(Provider provider, int position) {
    // An unshared provider in the list would count as one that each JVM loads for itself.
    Promotion.share(provider);
    return Settings.inOrder(() -> Security.insertProviderAt(provider, position));
  }

  @Redirect(value = "java/security/Security.removeProvider", applicationOnly = true)
  public static void removeProvider(String name) {
    Settings.change(() -> Security.removeProvider(name));
  }

  @Redirect(value = "java/security/Security.setProperty", applicationOnly = true)
  public static void setProperty(String key, String value) {
    Settings.change(() -> Security.setProperty(key, value));
  }
}
