package litmus;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.StringJoiner;
import java.util.TreeMap;
import java.util.TreeSet;
import org.openjdk.jcstress.annotations.Expect;
import org.openjdk.jcstress.infra.StateCase;
import org.openjdk.jcstress.infra.TestInfo;
import org.openjdk.jcstress.infra.runners.CounterThread;
import org.openjdk.jcstress.infra.runners.ForkedTestConfig;
import org.openjdk.jcstress.infra.runners.Runner;
import org.openjdk.jcstress.infra.runners.SpinLoopStyle;
import org.openjdk.jcstress.infra.runners.TestList;
import org.openjdk.jcstress.util.Counter;

/**
 * Runs the tests in this process. The harness of jcstress would fork a plain JVM for each.
 *
 * <p>The arguments are prefixes of names, such as {@code Finals}. Each test prints a line with its
 * verdict, its name and its outcomes. {@code -Dsamples} sets the least number of those.
 */
public final class Main {
  private enum Verdict {
    PASSED,
    FORBIDDEN,
    /** An interesting outcome has not occurred, so the test has proved nothing. */
    NO_RACE
  }

  private static final String PACKAGE = "litmus.";
  private static final long SAMPLES = Long.getLong("samples", 1000);
  private static final Duration PATIENCE = Duration.ofMinutes(2);
  private static final int ROUND_MILLIS = 300;

  /** The actors meet after this many samples. With more, one would stay ahead of the others. */
  private static final int STRIDE_SIZE = 2;

  private static final int STRIDES_PER_EPOCH = 16;
  private static final int FOOTPRINT_MEGABYTES = 64;

  private final TestInfo test;
  private final Map<String, Long> counts = new TreeMap<>();

  private Main(TestInfo test) {
    this.test = test;
  }

  public static void main(String[] prefixes) throws Exception {
    List<Verdict> verdicts = new ArrayList<>();
    for (String fullName : new TreeSet<>(TestList.tests())) {
      String name = fullName.substring(PACKAGE.length());
      if (prefixes.length == 0 || Arrays.stream(prefixes).anyMatch(name::startsWith)) {
        Main main = new Main(TestList.getInfo(fullName));
        Verdict verdict = main.run();
        verdicts.add(verdict);
        System.out.println(verdict + " " + name + " " + main.outcomes());
      }
    }
    boolean hasPassed = !verdicts.isEmpty() && verdicts.stream().allMatch(Verdict.PASSED::equals);
    System.exit(hasPassed ? 0 : 1);
  }

  private Verdict run() throws Exception {
    long start = System.nanoTime();
    while (true) {
      runRound();
      if (!counts.keySet().stream().allMatch(this::isAllowed)) {
        return Verdict.FORBIDDEN;
      }
      if (counts.values().stream().mapToLong(Long::longValue).sum() < SAMPLES) {
        continue;
      }
      if (test.cases().stream().noneMatch(this::isAwaited)) {
        return Verdict.PASSED;
      }
      if (System.nanoTime() - start > PATIENCE.toNanos()) {
        return Verdict.NO_RACE;
      }
    }
  }

  /** {@code Runner.run} would first start hundreds of threads to measure the test's footprint. */
  private void runRound() throws Exception {
    Class<?> type = Class.forName(test.generatedRunner());
    Runner<?> runner =
        (Runner<?>) type.getConstructor(ForkedTestConfig.class).newInstance(config());
    for (CounterThread<?> actor : runner.internalRun()) {
      actor.join(PATIENCE.toMillis());
      if (actor.result() == null) {
        throw new IllegalStateException(test.name() + " has failed or hangs", actor.throwable());
      }
      add(actor.result());
    }
  }

  private <R> void add(Counter<R> outcomes) {
    for (R outcome : outcomes.elementSet()) {
      counts.merge(outcome.toString(), outcomes.count(outcome), Long::sum);
    }
  }

  private boolean isAllowed(String outcome) {
    List<StateCase> matching = test.cases().stream().filter(it -> it.matches(outcome)).toList();
    return !matching.isEmpty()
        && matching.stream().noneMatch(it -> it.expect() == Expect.FORBIDDEN);
  }

  private String outcomes() {
    StringJoiner outcomes = new StringJoiner(" ");
    counts.forEach((outcome, count) -> outcomes.add("[" + outcome + "]=" + count));
    return outcomes.toString();
  }

  private boolean isAwaited(StateCase expected) {
    return expected.expect() == Expect.ACCEPTABLE_INTERESTING
        && counts.keySet().stream().noneMatch(expected::matches);
  }

  /** The only other constructor needs the harness's description of the machine. */
  private ForkedTestConfig config() throws IOException {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    DataOutputStream out = new DataOutputStream(bytes);
    // An actor that waits for the others must leave its CPU to the daemons.
    out.writeInt(SpinLoopStyle.LOCKSUPPORT_PARK_NANOS.ordinal());
    out.writeInt(ROUND_MILLIS);
    int iterations = 1;
    out.writeInt(iterations);
    out.writeUTF(test.generatedRunner());
    out.writeInt(FOOTPRINT_MEGABYTES);
    out.writeInt(STRIDE_SIZE);
    out.writeInt(STRIDES_PER_EPOCH);
    boolean pinsActors = false;
    out.writeBoolean(pinsActors);
    return new ForkedTestConfig(new DataInputStream(new ByteArrayInputStream(bytes.toByteArray())));
  }
}
