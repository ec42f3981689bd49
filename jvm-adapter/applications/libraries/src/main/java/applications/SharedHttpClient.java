package applications;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;

/** Workers use one {@code HttpClient}, both synchronously and asynchronously. */
public final class SharedHttpClient {
  private static final HttpClient CLIENT = HttpClient.newHttpClient();

  private SharedHttpClient() {}

  public static void main(String[] args) throws Exception {
    HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    server.createContext("/shout", SharedHttpClient::shout);
    server.start();
    try {
      URI uri = URI.create("http://127.0.0.1:" + server.getAddress().getPort() + "/shout");
      for (List<String> responses : Work.inPool(worker -> post(uri, worker))) {
        System.out.println(responses);
      }
    } finally {
      server.stop(0);
    }
  }

  private static List<String> post(URI uri, int worker) throws Exception {
    List<String> responses = new ArrayList<>();
    for (int i = 0; i < 5; i++) {
      String text = "order " + i + " of worker " + worker;
      HttpRequest request = HttpRequest.newBuilder(uri).POST(BodyPublishers.ofString(text)).build();
      HttpResponse<String> response = CLIENT.send(request, BodyHandlers.ofString());
      responses.add(response.statusCode() + " " + response.body());
      responses.add(
          CLIENT.sendAsync(request, BodyHandlers.ofString()).thenApply(HttpResponse::body).get());
    }
    return responses;
  }

  private static void shout(HttpExchange exchange) throws IOException {
    try (exchange) {
      String text = new String(exchange.getRequestBody().readAllBytes(), UTF_8);
      byte[] body = text.toUpperCase(Locale.ROOT).getBytes(UTF_8);
      exchange.sendResponseHeaders(200, body.length);
      exchange.getResponseBody().write(body);
    }
  }
}
