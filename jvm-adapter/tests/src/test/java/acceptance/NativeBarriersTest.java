package acceptance;

import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import scenarios.NativeBarriers;

/** Native code uses shared objects through JNI as bytecode does. */
class NativeBarriersTest {
  @TempDir static Path directory;

  private static List<?> program;

  @BeforeAll
  static void compileLibrary() throws Exception {
    Jdk jdk = Jdk.oldest();
    Path source = Path.of(NativeBarriersTest.class.getResource("/barriers.c").toURI());
    Path library = directory.resolve("barriers.so");
    Path headers = jdk.home().resolve("include");
    List<String> includes = List.of("-I" + headers, "-I" + headers.resolve("linux"));
    // Optimizing turns the last call of a function into a jump, which hides its caller.
    List<String> options = List.of("-O2", "-shared", "-fPIC", "-pthread");
    Job.run(jdk, "cc", options, includes, "-o", library, source).assertExit(0);
    // Without this option, only the main thread would create paged arrays.
    String paged = "-Dscifs.pagedArrayBytes=" + (1 << 20);
    program = List.of("-Dlibrary=" + library, paged, Job.program(NativeBarriers.class));
  }

  @Test
  void nativeCodeOnRankZeroReachesSharedObjects() throws Exception {
    Jdk jdk = Jdk.oldest();
    Job.distributed(jdk, 2, program).assertMatches(Job.plain(jdk, program).assertExit(0));
  }

  @Test
  void nativeCodeInEveryJvmReachesSharedObjects() throws Exception {
    Jdk jdk = Jdk.newest();
    Job.distributed(jdk, 2, "--native-everywhere", "scenarios", program)
        .assertMatches(Job.plain(jdk, program).assertExit(0));
  }

  @Rotating
  @ParameterizedTest(name = "{0}")
  @CsvSource({
    "-Dmisuse=critical, make that call earlier",
    "-Dmisuse=bound, java.io.FileDescriptor that belongs to another JVM",
    "-Dmisuse=monitor, without MonitorExit",
    "-Xcheck:jni, without -Xcheck:jni"
  })
  void whatCannotWorkEndsTheJobWithAdvice(String option, String advice) throws Exception {
    Job.Result result = Job.distributed(Jdk.oldest(), 2, option, program);
    assertNotEquals(0, result.exitCode(), result::toString);
    assertTrue(result.err().contains(advice), result::toString);
  }
}
