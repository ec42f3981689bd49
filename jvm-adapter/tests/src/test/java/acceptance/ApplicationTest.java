package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.params.provider.Arguments.arguments;

import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;

/** The programs in {@code applications/} print the same on two machines, and work on both. */
class ApplicationTest {
  private record Application(String name, List<String> arguments) {
    static Application of(String name) {
      return new Application(name, List.of("-cp", Machines.LIBRARIES, "applications." + name));
    }

    @Override
    public String toString() {
      return name;
    }
  }

  /** Neighbours run on different JDKs. */
  private static final List<Application> APPLICATIONS =
      List.of(
          Application.of("PrintWriterLog"),
          Application.of("LogbackLog"),
          Application.of("JdkLog"),
          new Application("SpringBoot", List.of("-jar", "/mnt/shop.jar")),
          Application.of("JettySessions"),
          Application.of("JdkHttpServer"),
          Application.of("SharedHttpClient"),
          Application.of("LuceneMappedSearch"),
          Application.of("LuceneOnDisk"),
          Application.of("LuceneInMemory"),
          Application.of("SqlitePerThread"),
          Application.of("SqlitePool"),
          Application.of("ParallelLines"),
          new Application("SourceFile", List.of("/mnt/scripts/Main.java")),
          new Application(
              "Clojure",
              List.of("-cp", Machines.LIBRARIES, "clojure.main", "/mnt/scripts/pmap.clj")));

  /** A full run has each program on every JDK. Otherwise the JDKs take turns. */
  private static List<Arguments> combinations() {
    List<Arguments> all = new ArrayList<>();
    for (int i = 0; i < APPLICATIONS.size(); i++) {
      for (Jdk jdk : Jdk.allOr(i)) {
        all.add(arguments(APPLICATIONS.get(i), jdk));
      }
    }
    return all;
  }

  @ParameterizedTest(name = "{0}, {1}")
  @MethodSource("combinations")
  void applicationPrintsTheSame(Application application, Jdk jdk) throws Exception {
    Machines machines = Machines.get();
    List<?> arguments = List.of(Machines.SHORT_RUN, application.arguments());
    Machines.Environment environment = machines.newEnvironment();
    Job.Result plain = machines.plain(jdk, environment, arguments).assertExit(0);
    try (Machines.Ranks job = machines.launch(jdk, 2, environment, arguments, arguments)) {
      Job.Result result = job.await().assertMatches(plain);
      assertEquals(2, result.processes("work"), result::toString);
    }
  }
}
