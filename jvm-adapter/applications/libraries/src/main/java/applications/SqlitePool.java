package applications;

import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;

/** Workers write to one SQLite file, and take turns with the connections of a HikariCP pool. */
public final class SqlitePool {
  private SqlitePool() {}

  public static void main(String[] args) throws Exception {
    try (HikariDataSource pool = new HikariDataSource()) {
      pool.setJdbcUrl(Orders.URL);
      pool.setMaximumPoolSize(2);
      try (Connection connection = pool.getConnection()) {
        Orders.create(connection);
      }
      System.out.println(Work.inPool(worker -> write(pool, worker)));
      try (Connection connection = pool.getConnection()) {
        Orders.printAll(connection);
      }
    }
  }

  private static String write(DataSource pool, int worker) throws SQLException {
    for (int i = 0; i < Orders.PER_WORKER; i++) {
      try (Connection connection = pool.getConnection()) {
        Orders.insert(connection, worker, i);
      }
    }
    try (Connection connection = pool.getConnection()) {
      return Orders.summarize(connection, worker);
    }
  }
}
