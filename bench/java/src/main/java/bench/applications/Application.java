package bench.applications;

import java.util.Locale;

/** The applications that are measured, and the output by which their runs are compared. */
public enum Application {
  /** A ray tracer. It compares its image with a reference image itself, and logs the result. */
  SUNFLOW(Output.files("{stdout,stderr}").onlyLinesContaining("Image check passed")),
  /**
   * An aligner of DNA reads. Its threads write in any order, and the PG header repeats the command
   * line.
   */
  BBMAP(Output.files("aligned.sam").exceptLinesStartingWith("@PG").inAnyOrder()),
  /** A filter that removes adapters and unreliable bases from DNA reads. */
  TRIMMOMATIC(Output.files("trimmed.fq")),
  /** A toolkit for text, which trains a topic model. */
  MALLET(Output.files("topics.txt")),
  /** A toolkit for machine learning, which trains a random forest and prints how long it took. */
  WEKA(Output.files(Output.STDOUT).exceptLinesStartingWith("Time")),
  /** A static analyzer of Java sources. The order of its findings depends on its threads. */
  PMD(Output.files(Output.STDOUT).inAnyOrder()),
  /** A decompiler of Java classes. */
  VINEFLOWER(Output.files("decompiled/**.java"));

  private final Output output;

  Application(Output output) {
    this.output = output;
  }

  /** Returns the part of the output that must equal that of plain Java. */
  public Output output() {
    return output;
  }

  /** Returns whether the application has an input of this size. */
  public boolean supports(Size size) {
    return switch (this) {
      case SUNFLOW, BBMAP, MALLET, WEKA -> true;
      case TRIMMOMATIC, PMD, VINEFLOWER -> size == Size.SHORT;
    };
  }

  /** Returns the name that the command line and the report use. */
  public String label() {
    return name().toLowerCase(Locale.ROOT);
  }
}
