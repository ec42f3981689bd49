package bench.applications;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;

/**
 * Chooses the input and the arguments of each native application, which must be on the path.
 *
 * <p>An OpenMP program has one thread for each CPU, and any other has two threads.
 */
final class NativePrograms {
  private final WorkDirectory work;
  private final Inputs inputs;
  private final Size size;

  NativePrograms(WorkDirectory work, Size size) {
    this.work = work;
    this.inputs = new Inputs(work);
    this.size = size;
  }

  Invocation xz() throws IOException, InterruptedException {
    // A thread takes a block of 24 MiB at the default level, and one of 3 MiB at level 1.
    return Invocation.ofProgram("xz")
        .with("-T2", "-" + size.choose(1, 6), "-c", inputs.prose(size.choose(12, 48)));
  }

  Invocation zstd() throws IOException, InterruptedException {
    return Invocation.ofProgram("zstd")
        .with("-T2", "-" + size.choose(12, 19), "-q", "-c", inputs.prose(64));
  }

  Invocation primesieve() {
    return Invocation.ofProgram("primesieve").with("-t", 2, "-q", size.choose(2, 30) + "e10");
  }

  Invocation x264() throws IOException, InterruptedException {
    return Invocation.ofProgram("x264")
        .with("--threads", 2, "--preset", "slow", "--quiet", "--no-progress", "-o", "-")
        .with("--input-res", Inputs.VIDEO_SIZE, inputs.video(size.choose(100, 2000)));
  }

  Invocation povray() throws IOException, InterruptedException {
    int pixels = size.choose(600, 3600);
    return Invocation.ofProgram("povray")
        .with("+I" + inputs.scene(), "+Oimage.ppm", "+FP", "-D", "-V", "+A0.0", "+R2", "-J")
        .with("+WT2", "+W" + pixels, "+H" + pixels);
  }

  Invocation bwa() throws IOException, InterruptedException {
    List<String> index = List.of("bwa", "index", "-p", "genome", inputs.genome().toString());
    Path indexed = work.cached("bwa-index", directory -> WorkDirectory.execute(directory, index));
    return Invocation.ofProgram("bwa")
        .with("mem", "-t", 2, indexed.resolve("genome"))
        .with(inputs.reads(size.choose(100_000, 1_600_000)));
  }

  Invocation muscle() throws IOException, InterruptedException {
    return Invocation.ofProgram("muscle")
        .with("-align", inputs.proteins(size.choose(12, 80)), "-output", "aligned.fa");
  }

  Invocation xsbench() throws IOException {
    // XSBench knows the checksum only for its default number of particles, and otherwise fails.
    return builtByUser("XSBench", "https://github.com/ANL-CESAR/XSBench")
        .with("-s", "small", "-p", size.choose(100_000, 1_400_000))
        .exitingWith(1);
  }

  Invocation lulesh() throws IOException {
    return builtByUser("lulesh2.0", "https://github.com/LLNL/LULESH")
        .with("-s", size.choose(15, 42));
  }

  Invocation graphicsMagick() throws IOException, InterruptedException {
    return Invocation.ofProgram("gm")
        .with("convert", inputs.photograph(size.choose(1000, 3500)))
        .with("-resize", "150%", "-gaussian", "0x3", "-median", 1, "-rotate", 10, "filtered.ppm");
  }

  /** Debian has no package of such a program. */
  private static Invocation builtByUser(String program, String sources) throws IOException {
    boolean isOnPath =
        Arrays.stream(System.getenv("PATH").split(":"))
            .anyMatch(directory -> Files.isExecutable(Path.of(directory, program)));
    if (!isOnPath) {
      throw new IOException(
          program + " is not on the PATH; build it with OpenMP from " + sources);
    }
    return Invocation.ofProgram(program);
  }
}
