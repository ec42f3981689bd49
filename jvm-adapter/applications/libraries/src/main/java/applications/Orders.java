package applications;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;

/** The table of the SQLite programs. */
final class Orders {
  /** The path is relative, so native code on another machine would open another file. */
  static final String URL = "jdbc:sqlite:orders.db?busy_timeout=60000";

  static final int PER_WORKER = 25;

  private Orders() {}

  static void create(Connection connection) throws SQLException {
    try (Statement statement = connection.createStatement()) {
      statement.execute("create table orders (worker integer, amount integer, note text)");
    }
  }

  static void insert(Connection connection, int worker, int amount) throws SQLException {
    try (PreparedStatement insert =
        connection.prepareStatement("insert into orders values (?, ?, ?)")) {
      insert.setInt(1, worker);
      insert.setInt(2, amount);
      insert.setString(3, "order " + amount + " of worker " + worker);
      insert.executeUpdate();
    }
  }

  static String summarize(Connection connection, int worker) throws SQLException {
    try (PreparedStatement query =
        connection.prepareStatement(
            "select count(*), sum(amount), max(note) from orders where worker = ?")) {
      query.setInt(1, worker);
      try (ResultSet row = query.executeQuery()) {
        row.next();
        return row.getInt(1) + " orders worth " + row.getLong(2) + ", up to " + row.getString(3);
      }
    }
  }

  static void printAll(Connection connection) throws SQLException {
    for (int worker = 0; worker < Work.WORKERS; worker++) {
      System.out.println(summarize(connection, worker));
    }
  }
}
