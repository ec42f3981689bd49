package scifs.jvm.job;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.File;
import java.util.LinkedHashMap;
import java.util.Map;
import jdk.internal.misc.VM;
import scifs.jvm.runtime.Native;

/**
 * The verdicts on one program, in the user's cache. The file has a checksum, so a damaged one
 * counts as empty. It is beside the images, and outlives them.
 */
final class VerdictFile {
  /** The checksum includes this, so a file in another format counts as empty too. */
  private static final byte[] FORMAT = "patience doubts command site".getBytes(UTF_8);

  private static final String SOURCE_LAUNCHER = "jdk.compiler/";

  /** The hash of the arguments of {@code java} and of the program. */
  final int command;

  private final String directory;
  private final String program;

  VerdictFile(String image) {
    String line = System.getProperty("sun.java.command", "");
    directory = new File(image).getParent() + "/placement";
    program = programOf(line);
    int hash = line.hashCode();
    for (String option : VM.getRuntimeArguments()) {
      // The launcher's own properties differ in every run.
      if (option.startsWith("-D") && !option.startsWith("-Dscifs.")) {
        hash = 31 * hash + option.hashCode();
      }
    }
    command = hash;
  }

  /** Returns the main class, or the name of the jar or the source file without its directory. */
  private static String programOf(String line) {
    // With -jar, the class path is the jar, whose path may contain spaces.
    String jar = System.getProperty("java.class.path", "");
    if (jar.endsWith(".jar") && line.startsWith(jar)) {
      return new File(jar).getName();
    }
    String[] words = line.split(" ");
    boolean isSource = line.startsWith(SOURCE_LAUNCHER) && words.length > 1;
    return isSource ? new File(words[1]).getName() : words[0];
  }

  Map<String, Verdict> load() {
    Map<String, Verdict> verdicts = new LinkedHashMap<>();
    byte[] bytes = Native.loadCached(directory, program, FORMAT);
    if (bytes == null || bytes.length == 0) {
      return verdicts;
    }
    for (String line : new String(bytes, UTF_8).split("\n")) {
      String[] fields = line.split(" ", 4);
      verdicts.put(
          fields[3],
          new Verdict(
              Integer.parseInt(fields[0]),
              Integer.parseInt(fields[1]),
              Integer.parseInt(fields[2])));
    }
    return verdicts;
  }

  /** Returns a warning if the file cannot be written, or else null. */
  String save(Map<String, Verdict> verdicts) {
    StringBuilder text = new StringBuilder();
    for (Map.Entry<String, Verdict> entry : verdicts.entrySet()) {
      Verdict verdict = entry.getValue();
      text.append(verdict.patience()).append(' ').append(verdict.doubts()).append(' ');
      text.append(verdict.command()).append(' ').append(entry.getKey()).append('\n');
    }
    return Native.saveCached(directory, program, FORMAT, text.toString().getBytes(UTF_8));
  }
}
