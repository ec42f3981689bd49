package applications;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;

/** The JDK's HTTP server counts visits, with its handlers in a pool. */
public final class JdkHttpServer {
  private static final Map<String, Integer> VISITS = new ConcurrentHashMap<>();
  private static final CountDownLatch FIRST_REQUESTS = new CountDownLatch(Work.WORKERS);

  private JdkHttpServer() {}

  public static void main(String[] args) throws Exception {
    ExecutorService pool = Executors.newFixedThreadPool(Work.WORKERS);
    HttpServer server =
        HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
    server.createContext("/visits", JdkHttpServer::count);
    server.setExecutor(pool);
    server.start();
    try {
      Browsers browsers = new Browsers(server.getAddress().getPort());
      for (int round = 0; round < 5; round++) {
        browsers.visit("/visits");
      }
    } finally {
      server.stop(0);
      pool.shutdown();
    }
  }

  private static void count(HttpExchange exchange) throws IOException {
    Work.meet(FIRST_REQUESTS);
    String user = exchange.getRequestURI().getQuery();
    byte[] body = ("visit " + VISITS.merge(user, 1, Integer::sum) + " of " + user).getBytes(UTF_8);
    try (exchange) {
      exchange.getResponseHeaders().set("Content-Type", "text/plain");
      exchange.sendResponseHeaders(200, body.length);
      exchange.getResponseBody().write(body);
    }
  }
}
