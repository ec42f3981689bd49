package scenarios;

import static programs.Suite.compute;

import java.lang.reflect.InvocationTargetException;

/** Follows a pointer with the foreign memory API, which JDK 17 knows only by reflection. */
public final class ForeignPointer {
  private static final String PACKAGE = "java.lang.foreign.";

  public static void main(String[] args) throws Exception {
    Class<?> arenas = Class.forName(PACKAGE + "Arena");
    Class<?> segments = Class.forName(PACKAGE + "MemorySegment");
    Object arena = arenas.getMethod("global").invoke(null);
    Object memory = arenas.getMethod("allocate", long.class).invoke(arena, 8);
    Object address = segments.getMethod("address").invoke(memory);
    Object pointer = segments.getMethod("ofAddress", long.class).invoke(null, address);
    System.out.println(
        compute(() -> segments.getMethod("address").invoke(pointer).equals(address)));
    System.out.println(compute(() -> follow(segments, pointer)));
    System.out.println(follow(segments, pointer));
  }

  private static String follow(Class<?> segments, Object pointer) throws Exception {
    try {
      segments.getMethod("reinterpret", long.class).invoke(pointer, 8);
      return "followed";
    } catch (InvocationTargetException e) {
      return e.getCause().getMessage();
    }
  }
}
