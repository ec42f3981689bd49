package bench.applications;

import bench.applications.Downloads.Artifact;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/** Provides the input of each application and the jars of those in Java, and chooses arguments. */
public final class Preparation {
  private static final int THREADS = 2;

  private static final Artifact MALLET = new Artifact("cc.mallet", "mallet", "2.0.8");
  private static final Artifact WEKA =
      new Artifact("nz.ac.waikato.cms.weka", "weka-stable", "3.8.6");
  private static final Artifact PMD = new Artifact("net.sourceforge.pmd", "pmd-java", "6.55.0");
  private static final Artifact VINEFLOWER = new Artifact("org.vineflower", "vineflower", "1.10.1");
  private static final Artifact COMMONS_IO = new Artifact("commons-io", "commons-io", "1.4");
  private static final Artifact COMMONS_LANG_SOURCES =
      new Artifact("org.apache.commons", "commons-lang3", "3.12.0", "sources");

  private final WorkDirectory work;
  private final Downloads downloads;
  private final Inputs inputs;

  /** Keeps everything that it downloads or generates in {@code work}. */
  public Preparation(WorkDirectory work) {
    this.work = work;
    this.downloads = new Downloads(work);
    this.inputs = new Inputs(work);
  }

  /** Creates whatever the work directory still lacks for a run, and returns how to start it. */
  public Invocation prepare(Application application, Size size)
      throws IOException, InterruptedException {
    NativePrograms natives = new NativePrograms(work, size);
    ProcessPrograms processes = new ProcessPrograms(work, size);
    return switch (application) {
      case MAKE -> processes.make();
      case XARGS -> processes.xargs();
      case POOL -> processes.pool();
      case JOBLIB -> processes.joblib();
      case XZ -> natives.xz();
      case ZSTD -> natives.zstd();
      case PRIMESIEVE -> natives.primesieve();
      case X264 -> natives.x264();
      case POVRAY -> natives.povray();
      case BWA -> natives.bwa();
      case MUSCLE -> natives.muscle();
      case XSBENCH -> natives.xsbench();
      case LULESH -> natives.lulesh();
      case GRAPHICSMAGICK -> natives.graphicsMagick();
      case QUICKSORT, KMEANS, PANDAS, PAGERANK ->
          throw new IllegalArgumentException("scifs-bench memory prepares " + application.label());
      case SUNFLOW -> sunflow(size);
      case BBMAP -> bbmap(size);
      case TRIMMOMATIC -> trimmomatic(size);
      case MALLET -> mallet(size);
      case WEKA -> weka(size);
      case PMD -> pmd();
      case VINEFLOWER -> vineflower();
    };
  }

  private Invocation sunflow(Size size) throws IOException, InterruptedException {
    // Debian's build cannot read scene files, so the scene is that of Sunflow's own benchmark.
    String mainClass = "org.sunflow.Benchmark";
    List<Path> jars = downloads.debian("libsunflow-java", "libjanino-java");
    // The package lacks the reference images, which that class loads from its class path.
    Path images =
        work.cached(
            "sunflow-images",
            directory -> {
              System.err.println("  rendering the reference images takes several minutes");
              Files.createDirectory(directory.resolve("resources"));
              Invocation render = Invocation.ofClass(jars, mainClass).with("-regen");
              WorkDirectory.execute(directory, render.plainCommand());
            });
    List<Path> classPath = new ArrayList<>(List.of(images));
    classPath.addAll(jars);
    int resolution = size.choose(256, 512);
    return Invocation.ofClass(classPath, mainClass).with("-bench", THREADS, resolution);
  }

  private Invocation bbmap(Size size) throws IOException, InterruptedException {
    return Invocation.ofClass(downloads.debian("bbmap"), "align2.BBMap")
        .with("ref=" + inputs.genome(), "in=" + inputs.reads(size.choose(15_000, 300_000)))
        .with("out=aligned.sam", "nodisk", "k=11", "threads=" + THREADS);
  }

  private Invocation trimmomatic(Size size) throws IOException, InterruptedException {
    List<Path> jars = downloads.debian("trimmomatic", "libjbzip2-java");
    return Invocation.ofClass(jars, "org.usadellab.trimmomatic.Trimmomatic")
        .with("SE", "-threads", THREADS, "-phred33")
        .with(inputs.readsWithAdapters(size.choose(300_000, 4_000_000)), "trimmed.fq")
        .with("ILLUMINACLIP:" + inputs.adapter() + ":2:30:10", "SLIDINGWINDOW:4:20", "MINLEN:36");
  }

  private Invocation mallet(Size size) throws IOException, InterruptedException {
    List<Path> jars = downloads.maven(MALLET);
    // The trainer reads only MALLET's binary format, so the text is converted first.
    String file = "corpus.mallet";
    Invocation convert =
        Invocation.ofClass(jars, "cc.mallet.classify.tui.Csv2Vectors")
            .with("--input", inputs.documents(), "--output", file, "--keep-sequence");
    Path corpus =
        work.cached(file, directory -> WorkDirectory.execute(directory, convert.plainCommand()));
    return Invocation.ofClass(jars, "cc.mallet.topics.tui.TopicTrainer")
        .with("--input", corpus.resolve(file), "--output-topic-keys", "topics.txt")
        .with("--num-topics", 50, "--num-iterations", size.choose(60, 1400))
        .with("--num-threads", THREADS, "--random-seed", 1);
  }

  private Invocation weka(Size size) throws IOException, InterruptedException {
    // Weka defines classes by reflection, and by default keeps files in the user's home directory.
    String[] jvmOptions = {"--add-opens=java.base/java.lang=ALL-UNNAMED", "-DWEKA_HOME=."};
    int trees = size.choose(80, 1000);
    return Invocation.ofClass(
            downloads.maven(WEKA), "weka.classifiers.trees.RandomForest", jvmOptions)
        .with("-t", inputs.table(), "-I", trees, "-num-slots", THREADS, "-no-cv");
  }

  private Invocation pmd() throws IOException, InterruptedException {
    Path archive = downloads.mavenJar(COMMONS_LANG_SOURCES);
    List<String> extract =
        List.of(System.getProperty("java.home") + "/bin/jar", "xf", archive.toString());
    Path sources = work.cached("pmd-input", directory -> WorkDirectory.execute(directory, extract));
    return Invocation.ofClass(downloads.maven(PMD), "net.sourceforge.pmd.PMD")
        .with("-d", sources.resolve("org/apache/commons/lang3/time"))
        .with("-R", "rulesets/java/quickstart.xml", "-f", "text")
        .with("-t", THREADS, "--no-cache", "--fail-on-violation", false);
  }

  private Invocation vineflower() throws IOException, InterruptedException {
    String mainClass = "org.jetbrains.java.decompiler.main.decompiler.ConsoleDecompiler";
    return Invocation.ofClass(downloads.maven(VINEFLOWER), mainClass)
        .with("--thread-count=" + THREADS, "--log-level=warn")
        .with(downloads.mavenJar(COMMONS_IO), "decompiled");
  }
}
