package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import scenarios.Forwarding;
import scenarios.NativeLibrary;

/** What forwarding adds to the behaviour of plain Java. */
class ForwardingTest {
  private static final String LIBRARY =
      """
      #include <jni.h>
      #include <stdlib.h>
      #include <unistd.h>
      #define METHOD(name) Java_scenarios_NativeLibrary_00024Counter_##name

      static jfieldID pointer(JNIEnv *env, jobject self) {
        return (*env)->GetFieldID(env, (*env)->GetObjectClass(env, self), "pointer", "J");
      }
      static char *counter(JNIEnv *env, jobject self) {
        return (char *)(*env)->GetLongField(env, self, pointer(env, self));
      }
      void METHOD(create)(JNIEnv *env, jobject self) {
        (*env)->SetLongField(env, self, pointer(env, self), (jlong)calloc(1, 1));
      }
      jint METHOD(add)(JNIEnv *env, jobject self, jintArray array) {
        jint values[2];
        (*env)->GetIntArrayRegion(env, array, 0, 2, values);
        values[0] += values[1];
        (*env)->SetIntArrayRegion(env, array, 0, 2, values);
        return *counter(env, self) += values[0];
      }
      void METHOD(doubleLast)(JNIEnv *env, jobject self) {
        jfieldID field = (*env)->GetFieldID(env, (*env)->GetObjectClass(env, self), "table", "[I");
        jintArray table = (*env)->GetObjectField(env, self, field);
        jint value;
        (*env)->GetIntArrayRegion(env, table, 99, 1, &value);
        value *= 2;
        (*env)->SetIntArrayRegion(env, table, 99, 1, &value);
      }
      jobject METHOD(view)(JNIEnv *env, jobject self) {
        return (*env)->NewDirectByteBuffer(env, counter(env, self), 1);
      }
      jlong METHOD(processId)(JNIEnv *env, jclass type) {
        return getpid();
      }
      jlong Java_scenarios_NativeLibrary_00024Cell_allocate(JNIEnv *env, jclass type) {
        return (jlong)calloc(1, 1);
      }
      jint Java_scenarios_NativeLibrary_00024Cell_incrementAt(JNIEnv *env, jclass type, jlong at) {
        return ++*(char *)at;
      }
      """;

  @TempDir Path directory;

  private Job.Result run(Jdk jdk, List<?> options, String... cases) throws Exception {
    List<String> program = Job.program(Forwarding.class, cases);
    return Job.distributed(jdk, 2, "--heap", "48M", options, "-Ddirectory=" + directory, program);
  }

  @Test
  void deferredErrorsAreReportedAndAnUnreportedOneFailsTheJob() throws Exception {
    Job.Result result = run(Jdk.oldest(), List.of(), "deferredErrors", "unreportedError");
    assertEquals(
        "deferredErrors: nothing java.io.IOException\n".repeat(3) + "cases run: 2\n",
        result.assertExit(32).out());
    assertTrue(result.err().contains("abandoned was lost (File too large)"), result::toString);
  }

  @Test
  void aCallRunsOnceEvenIfItsMessageIsDropped() throws Exception {
    List<String> program = Job.program(Forwarding.class, "droppedRequests");
    Job.Result result = Job.distributed(Jdk.newest(), 2, "-Ddirectory=" + directory, program);
    assertEquals("droppedRequests: 600\ncases run: 1\n", result.assertExit(0).out());
  }

  @Test
  void askingWhatIsAvailableDoesNotPreventReadAhead() throws Exception {
    Job.Result result = run(Jdk.oldest(), List.of(), "pollingReaders").assertExit(0);
    assertEquals("pollingReaders: 20000\n".repeat(2) + "cases run: 1\n", result.out());
    assertFalse(result.err().contains("has forwarded"), result::toString);
  }

  @Test
  void positionsAndScratchFilesOfImagesNeedNoCalls() throws Exception {
    Job.Result result =
        run(
            Jdk.newest(),
            List.of(),
            "readerAtEndOfWindow",
            "readerWithProgress",
            "seekingImageStream");
    assertEquals(
        "readerAtEndOfWindow: 800000\nreaderWithProgress: 20000\n"
            + "seekingImageStream: 20000 3\ncases run: 3\n",
        result.assertExit(0).out());
    assertFalse(result.err().contains("has forwarded"), result::toString);
  }

  @Test
  void losingTheLastLineOfTheStandardOutputFailsTheJob() throws Exception {
    List<?> job =
        List.of(
            Job.scifs(),
            "java",
            "--nodes",
            2,
            "-Ddirectory=" + directory,
            Job.program(Forwarding.class, "lastLine"));
    List<String> toFullDisk = List.of("sh", "-c", "exec \"$@\" >/dev/full", "sh");
    Job.Result result = Job.run(Jdk.oldest(), toFullDisk, job).assertExit(32);
    assertTrue(result.err().contains("output to /dev/stdout was lost"), result::toString);
  }

  @Test
  void cachedFilesAreReadFromTheHeapAndClosedObjectsAreCollected() throws Exception {
    List<?> options = List.of("--cache", directory);
    Job.Result result = run(Jdk.newest(), options, "cachedFile", "closedObjectsAreCollected");
    assertEquals(
        """
        cachedFile: [1, 2, 3, 4, 5, 6] 3
        cachedFile: 2 6
        closedObjectsAreCollected: null 1 1
        cases run: 2
        """,
        result.assertExit(0).out());
  }

  private List<?> programWithLibrary(String name) throws Exception {
    Jdk jdk = Jdk.oldest();
    Path source = Files.writeString(directory.resolve("counter.c"), LIBRARY);
    Path library = directory.resolve("counter.so");
    Path headers = jdk.home().resolve("include");
    List<String> includes = List.of("-I" + headers, "-I" + headers.resolve("linux"));
    Job.run(jdk, "cc", "-shared", "-fPIC", includes, "-o", library, source).assertExit(0);
    return List.of("-Dlibrary=" + library, Job.program(NativeLibrary.class, name));
  }

  @Rotating
  @Test
  void addressThatMayBelongToRankZeroEndsTheJob() throws Exception {
    Job.Result result = Job.distributed(Jdk.newest(), 2, programWithLibrary("pointers"));
    int safe = result.assertExit(32).err().indexOf("all accesses so far were safe");
    assertTrue(safe >= 0 && result.err().indexOf("valid only on rank 0") > safe, result::toString);
    assertTrue(result.err().contains("keep the thread there with --place"), result::toString);
    assertTrue(result.err().contains("pointers follows a native address"), result::toString);
    assertEquals("", result.out(), result::toString);
  }

  @Test
  void nativeCodeRunsOnRankZeroUnlessItIsDeclaredSafe() throws Exception {
    Jdk jdk = Jdk.oldest();
    List<?> program = programWithLibrary("calls");
    String results = "calls: true 3 [3, 2]\ncalls: 8 8 8\ncalls: 42\ncalls: 1 2 3\n";

    Job.Result first = Job.distributed(jdk, 2, program).assertExit(0);
    assertEquals(results + "calls: true false\ncases run: 1\n", first.out());
    assertTrue(first.err().contains("--native-everywhere"), first::toString);

    Job.Result everywhere =
        Job.distributed(Jdk.newest(), 2, "--native-everywhere", "scenarios", program).assertExit(0);
    assertEquals(results + "calls: true true\ncases run: 1\n", everywhere.out());
    assertTrue(everywhere.err().contains("Cell.incrementAt passes a long"), everywhere::toString);
  }
}
