package scifs.jvm.runtime.barrier;

import java.lang.invoke.CallSite;
import java.lang.invoke.ConstantCallSite;
import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles.Lookup;
import java.lang.invoke.MethodType;

/**
 * Accesses a field whose class the rewriter could not read, for example because a compiler had yet
 * to generate it. The JVM resolves the field to a method handle, which has the barriers of {@code
 * Unsafe}.
 */
public final class LateFields {
  private LateFields() {}

  public static CallSite link(Lookup caller, String name, MethodType type, MethodHandle access) {
    return new ConstantCallSite(access.asType(type));
  }
}
