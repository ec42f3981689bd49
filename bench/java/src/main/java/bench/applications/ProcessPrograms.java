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
      LONG += gmock gmock-cardinalities gtest-filepath gtest-typed-test
      short: gtest-filepath.o gtest-typed-test.o
      long: $(LONG:=.o)
      """;

  private static final String COLLATZ =
      """
      def longest_collatz_chain(block):
          longest = 0
          for number in range(block * 5000 + 1, (block + 1) * 5000 + 1):
              steps = 0
              while number > 1:
                  number = 3 * number + 1 if number % 2 else number // 2
                  steps += 1
              longest = max(longest, steps)
          return longest
      """;

  private static final String POOL =
      """
      import multiprocessing, sys

      %s
      with multiprocessing.get_context("fork").Pool(2) as pool:
          print(pool.map(longest_collatz_chain, range(int(sys.argv[1])), chunksize=4))
      """
          .formatted(COLLATZ);

  /** A partition of the bag is a chunk of the pool. */
  private static final String POOL_WITH_DASK =
      """
      import dask.bag, distributed, sys

      %s
      client = distributed.Client()
      client.wait_for_workers(2)
      blocks = dask.bag.from_sequence(range(int(sys.argv[1])), partition_size=4)
      print(blocks.map(longest_collatz_chain).compute())
      """
          .formatted(COLLATZ);

  /** joblib gives an array of this size to its workers as a shared mapping. */
  private static final String RESAMPLING =
      """
      import joblib, numpy, sys

      def median_of_resamples(values, seed):
          random = numpy.random.default_rng(seed)
          return sum(numpy.median(random.choice(values, len(values))) for _ in range(8))

      values = numpy.random.default_rng(1).random(1 << 20)
      tasks = (joblib.delayed(median_of_resamples)(values, seed) for seed in range(int(sys.argv[1])))
      """;

  private static final String JOBLIB = RESAMPLING + "print(joblib.Parallel(n_jobs=2)(tasks))\n";

  /** With {@code scatter}, Dask sends the array to each worker once instead of with each task. */
  private static final String JOBLIB_WITH_DASK =
      RESAMPLING
          + """
          import distributed

          client = distributed.Client()
          client.wait_for_workers(2)
          with joblib.parallel_backend("dask", scatter=[values]):
              print(joblib.Parallel()(tasks))
          """;

  private final Inputs inputs;
  private final Size size;

  ProcessPrograms(WorkDirectory work, Size size) {
    this.inputs = new Inputs(work);
    this.size = size;
  }

  Invocation make() throws IOException, InterruptedException {
    Path makefile = inputs.text("googletest.mk", MAKEFILE);
    String goal = size == Size.SHORT ? "short" : "long";
    // distcc's manual recommends twice as many jobs as there are CPUs.
    Invocation distcc =
        Invocation.ofProgram("make").with("-s", "-j4", "-f", makefile, "CXX=distcc g++", goal);
    return Invocation.ofProgram("make").with("-s", "-j3", "-f", makefile, goal).orWithPeer(distcc);
  }

  Invocation xargs() throws IOException, InterruptedException {
    int files = size.choose(4, 48);
    Path list = inputs.text("files-" + files + ".txt", (inputs.prose(12) + "\n").repeat(files));
    // The colon is the first host. A second job on each host computes while ssh starts the next.
    Invocation parallel =
        Invocation.ofProgram("parallel")
            .with("--sshlogin", "1/:,1/h1", "--jobs", 2, "-a", list, "bzip2 -9 <{} | cksum");
    return Invocation.ofProgram("xargs")
        .with("-P3", "-n1", "-d\\n", "-a", list, "sh", "-c", "bzip2 -9 <\"$0\" | cksum")
        .orWithPeer(parallel);
  }

  Invocation pool() throws IOException, InterruptedException {
    int blocks = size.choose(60, 600);
    return python("pool.py", POOL, blocks)
        .orWithPeer(python("pool_with_dask.py", POOL_WITH_DASK, blocks));
  }

  Invocation joblib() throws IOException, InterruptedException {
    int tasks = size.choose(16, 240);
    return python("resample.py", JOBLIB, tasks)
        .orWithPeer(python("resample_with_dask.py", JOBLIB_WITH_DASK, tasks));
  }

  private Invocation python(String name, String program, int count)
      throws IOException, InterruptedException {
    return Invocation.ofProgram("env")
        .with("OPENBLAS_NUM_THREADS=1", PYTHON, inputs.text(name, program), count);
  }
}
