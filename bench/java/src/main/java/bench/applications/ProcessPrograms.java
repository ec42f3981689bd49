package bench.applications;

import java.io.IOException;
import java.nio.file.Path;

/**
 * Chooses the input and the arguments of each application whose parallelism is in processes.
 *
 * <p>A pool has two workers. make and xargs run three jobs at a time, because each job spends some
 * of its time on starting and moving.
 */
final class ProcessPrograms {
  /** This is the one that has Debian's modules. */
  private static final String PYTHON = "/usr/bin/python3";

  private static final String MAKEFILE =
      """
      ROOT = /usr/src/googletest
      VPATH = $(ROOT)/googletest/src $(ROOT)/googlemock/src
      CXXFLAGS = -O2 $(foreach part,googletest googlemock,-I$(ROOT)/$(part) -I$(ROOT)/$(part)/include)
      LONG = gtest gtest-death-test gmock-spec-builders gtest-port gmock-matchers gtest-printers
      SHORT = gmock gmock-cardinalities gtest-filepath gtest-typed-test
      short: $(SHORT:=.o)
      long: $(LONG:=.o) short
      """;

  private static final String POOL =
      """
      import multiprocessing, sys

      def longest_collatz_chain(block):
          longest = 0
          for number in range(block * 5000 + 1, (block + 1) * 5000 + 1):
              steps = 0
              while number > 1:
                  number = 3 * number + 1 if number % 2 else number // 2
                  steps += 1
              longest = max(longest, steps)
          return longest

      with multiprocessing.get_context("fork").Pool(2) as pool:
          print(pool.map(longest_collatz_chain, range(int(sys.argv[1])), chunksize=4))
      """;

  /** joblib gives an array of this size to its workers as a shared mapping. */
  private static final String JOBLIB =
      """
      import joblib, numpy, sys

      def median_of_resamples(values, seed):
          random = numpy.random.default_rng(seed)
          return sum(numpy.median(random.choice(values, len(values))) for _ in range(8))

      values = numpy.random.default_rng(1).random(1 << 20)
      tasks = (joblib.delayed(median_of_resamples)(values, seed) for seed in range(int(sys.argv[1])))
      print(joblib.Parallel(n_jobs=2)(tasks))
      """;

  private final Inputs inputs;
  private final Size size;

  ProcessPrograms(WorkDirectory work, Size size) {
    this.inputs = new Inputs(work);
    this.size = size;
  }

  Invocation make() throws IOException, InterruptedException {
    return Invocation.ofProgram("make")
        .with("-s", "-j3", "-f", inputs.text("googletest.mk", MAKEFILE))
        .with(size == Size.SHORT ? "short" : "long");
  }

  Invocation xargs() throws IOException, InterruptedException {
    int files = size.choose(4, 48);
    Path list = inputs.text("files-" + files + ".txt", (inputs.prose(12) + "\n").repeat(files));
    return Invocation.ofProgram("xargs")
        .with("-P3", "-n1", "-d\\n", "-a", list, "sh", "-c", "bzip2 -9 <\"$0\" | cksum");
  }

  Invocation pool() throws IOException, InterruptedException {
    return Invocation.ofProgram(PYTHON).with(inputs.text("pool.py", POOL), size.choose(60, 600));
  }

  Invocation joblib() throws IOException, InterruptedException {
    return Invocation.ofProgram("env")
        .with("OPENBLAS_NUM_THREADS=1", PYTHON, inputs.text("resample.py", JOBLIB))
        .with(size.choose(16, 240));
  }
}
