package bench.libraries;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;

/** Each thread fills a table in its own in-memory H2 database, and queries it. */
public final class SqlQueries extends PooledWorkload {
  private static final int ROWS = 5_000;
  private static final int CUSTOMERS = 500;

  @Override
  long part(int index) throws SQLException {
    try (Connection connection = DriverManager.getConnection("jdbc:h2:mem:part" + index)) {
      try (Statement statement = connection.createStatement()) {
        statement.execute("CREATE TABLE sales(id INT PRIMARY KEY, customer INT, item VARCHAR)");
        statement.execute("CREATE INDEX ON sales(customer)");
      }
      insert(connection, new Text(index, 1000));
      return query(connection);
    }
  }

  private static void insert(Connection connection, Text text) throws SQLException {
    try (PreparedStatement insert = connection.prepareStatement("INSERT INTO sales VALUES(?,?,?)")) {
      for (int id = 0; id < ROWS; id++) {
        insert.setInt(1, id);
        insert.setInt(2, id * 7 % CUSTOMERS);
        insert.setString(3, text.word());
        insert.executeUpdate();
      }
    }
  }

  private static long query(Connection connection) throws SQLException {
    String sql = "SELECT item, COUNT(*) FROM sales WHERE customer = ? GROUP BY item ORDER BY item";
    long checksum = 0;
    try (PreparedStatement select = connection.prepareStatement(sql)) {
      for (int customer = 0; customer < CUSTOMERS; customer++) {
        select.setInt(1, customer);
        try (ResultSet rows = select.executeQuery()) {
          while (rows.next()) {
            checksum = checksum * 31 + rows.getString(1).hashCode() + rows.getLong(2);
          }
        }
      }
    }
    return checksum;
  }
}
