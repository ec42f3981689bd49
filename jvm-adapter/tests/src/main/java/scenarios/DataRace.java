package scenarios;

import programs.StoreCases.Cell;
import programs.Suite;

/** Reads a field whose writer neither synchronizes nor stores again. */
public final class DataRace {
  private static boolean isWritten;

  public static void main(String[] args) throws Exception {
    // A thread that has just been descheduled does not buffer, so one attempt might not do.
    for (int attempt = 0; attempt < 5; attempt++) {
      Cell cell = new Cell();
      isWritten = false;
      Thread writer =
          Suite.spawn(
              () -> {
                cell.churn();
                isWritten = true;
                cell.spinUntilRead();
              });
      Suite.until(() -> isWritten);
      int early = cell.value.number();
      cell.isRead = true;
      writer.join();
      if (early != cell.value.number()) {
        System.out.println("outdated");
        return;
      }
    }
    System.out.println("current");
  }
}
