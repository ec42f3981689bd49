package applications;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;

/** Workers write to one SQLite file, each through a connection of its own. */
public final class SqlitePerThread {
  private SqlitePerThread() {}

  public static void main(String[] args) throws Exception {
    try (Connection connection = DriverManager.getConnection(Orders.URL)) {
      Orders.create(connection);
      System.out.println(Work.inPool(SqlitePerThread::write));
      Orders.printAll(connection);
    }
  }

  private static String write(int worker) throws SQLException {
    try (Connection connection = DriverManager.getConnection(Orders.URL)) {
      for (int i = 0; i < Orders.PER_WORKER; i++) {
        Orders.insert(connection, worker, i);
      }
      return Orders.summarize(connection, worker);
    }
  }
}
