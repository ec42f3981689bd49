package bench;

import bench.libraries.LuceneSearch;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.List;
import org.apache.lucene.index.DirectoryReader;
import org.apache.lucene.search.IndexSearcher;
import org.apache.lucene.store.Directory;
import org.apache.lucene.store.NIOFSDirectory;

/**
 * Libra's application: a remote thread answers Lucene queries over a socket. The socket and the
 * index are those of rank 0, where the main thread sends one query at a time.
 */
public final class QueryServer {
  /** Two JVMs on two cores need long to compile Lucene. */
  private static final int MILLIS = 10_000;

  private static final int QUERIES = 50;

  private QueryServer() {}

  /** A socket that carries lines of text. */
  private record Connection(Socket socket, BufferedReader input) {
    static Connection of(Socket socket) throws IOException {
      socket.setTcpNoDelay(true);
      InputStreamReader input =
          new InputStreamReader(socket.getInputStream(), StandardCharsets.UTF_8);
      return new Connection(socket, new BufferedReader(input));
    }

    void send(String line) throws IOException {
      socket.getOutputStream().write((line + "\n").getBytes(StandardCharsets.UTF_8));
    }

    String receive() throws IOException {
      return input.readLine();
    }
  }

  public static void main(String[] args) throws Exception {
    InetAddress loopback = InetAddress.getLoopbackAddress();
    try (ServerSocket listener = new ServerSocket(0, 1, loopback);
        Socket socket = new Socket(loopback, listener.getLocalPort())) {
      Thread server = new Thread(() -> serve(listener, args[0]), RemoteWorkers.NAME);
      server.start();
      Connection connection = Connection.of(socket);
      int processes = Long.parseLong(connection.receive()) == ProcessHandle.current().pid() ? 1 : 2;
      List<String> queries = LuceneSearch.queries(QUERIES);
      long checksum = ask(connection, queries);
      double nanos = Timing.steadyState(MILLIS, () -> ask(connection, queries));
      new Result("Lucene query over a socket", nanos / QUERIES, checksum, processes).print();
    }
  }

  private static long ask(Connection connection, List<String> queries) throws IOException {
    long checksum = 0;
    for (String query : queries) {
      connection.send(query);
      checksum = checksum * 31 + Long.parseLong(connection.receive());
    }
    return checksum;
  }

  /** Reads the index with system calls, as Nutch did. A mapping would be copied only once. */
  private static void serve(ServerSocket listener, String index) {
    try (Socket socket = listener.accept();
        Directory directory = new NIOFSDirectory(Path.of(index));
        DirectoryReader reader = DirectoryReader.open(directory)) {
      IndexSearcher searcher = new IndexSearcher(reader);
      Connection connection = Connection.of(socket);
      connection.send(Long.toString(ProcessHandle.current().pid()));
      for (String query = connection.receive(); query != null; query = connection.receive()) {
        connection.send(Long.toString(LuceneSearch.hashOfHits(searcher, query)));
      }
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
  }
}
