package scifs.jvm.gateway;

import scifs.jvm.patch.Forward;

/** Gives the job the preferences of rank 0, whose native code locks their files. */
public final class Preferences {
  private Preferences() {}

  @Forward({"java/util/prefs/Preferences.systemRoot", "java/util/prefs/Preferences.userRoot"})
  public static Route route() {
    return Gateway.first();
  }
}
