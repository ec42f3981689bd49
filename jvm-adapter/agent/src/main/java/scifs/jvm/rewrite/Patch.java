package scifs.jvm.rewrite;

/** One target of an annotation from {@code scifs.jvm.patch}, and the method that it is on. */
public final class Patch {
  public final String kind;
  public final String owner;
  public final String name;
  public final String descriptorPrefix;
  public final String hookOwner;
  public final String hookName;
  public final String hookDescriptor;

  /** The name and descriptor of an interception's predicate, {@code true} for a flag, or empty. */
  public final String option;

  /** Set when the target has been found. */
  public volatile boolean isApplied;

  /** Parses the fields in the order of their declaration, separated by spaces. */
  Patch(String line) {
    String[] words = line.split(" ", -1);
    kind = words[0];
    owner = words[1];
    name = words[2];
    descriptorPrefix = words[3];
    hookOwner = words[4];
    hookName = words[5];
    hookDescriptor = words[6];
    option = words[7];
  }

  boolean matches(String method, String descriptor) {
    return name.equals(method) && descriptor.startsWith(descriptorPrefix);
  }
}
