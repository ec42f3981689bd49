package scenarios;

import programs.Suite;

/** Two initializers use each other, and one of their classes has a native method. */
public final class CyclicInitializers {
  private static final class Facade {
    static int version = Binding.revision + 1;
  }

  private static final class Binding {
    static int revision = Facade.version + 1;

    static native void call();
  }

  public static void main(String[] args) {
    System.out.println(Suite.compute(() -> Facade.version));
  }
}
