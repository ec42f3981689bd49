package shop;

import static java.nio.charset.StandardCharsets.US_ASCII;

import java.io.IOException;
import java.net.InetAddress;
import java.net.Socket;
import java.util.ArrayList;
import java.util.List;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.ConfigurableApplicationContext;

/** Starts the service, sends it requests and prints the responses. */
@SpringBootApplication
public class Shop {
  static final int CUSTOMERS = 8;

  public static void main(String[] args) throws IOException {
    try (ConfigurableApplicationContext context = SpringApplication.run(Shop.class, args)) {
      int port = context.getEnvironment().getRequiredProperty("local.server.port", Integer.class);
      for (int round = 0; round < 3; round++) {
        order(port);
      }
    }
  }

  /** Sends a request for every customer before it reads any response. */
  private static void order(int port) throws IOException {
    List<Socket> connections = new ArrayList<>();
    for (int customer = 0; customer < CUSTOMERS; customer++) {
      Socket connection = new Socket(InetAddress.getLoopbackAddress(), port);
      connections.add(connection);
      String request = "GET /orders/customer" + customer + " HTTP/1.0\r\n\r\n";
      connection.getOutputStream().write(request.getBytes(US_ASCII));
    }
    for (Socket connection : connections) {
      try (connection) {
        String response = new String(connection.getInputStream().readAllBytes(), US_ASCII);
        List<String> lines = response.lines().toList();
        System.out.println(lines.get(0).strip() + ": " + lines.get(lines.size() - 1));
      }
    }
  }
}
