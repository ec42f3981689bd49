package applications;

import java.io.PrintWriter;
import java.nio.file.Path;

/** Workers write to one {@code PrintWriter}, which swallows exceptions, and overflow its buffer. */
public final class PrintWriterLog {
  private PrintWriterLog() {}

  public static void main(String[] args) throws Exception {
    try (PrintWriter log = new PrintWriter("writer.log")) {
      Work.inPool(worker -> {
        for (int i = 0; i < 250; i++) {
          log.println("worker " + worker + " has shipped order " + i + " " + "-".repeat(60));
        }
        return null;
      });
      System.out.println("error: " + log.checkError());
    }
    Work.summarize(Path.of("writer.log"));
  }
}
