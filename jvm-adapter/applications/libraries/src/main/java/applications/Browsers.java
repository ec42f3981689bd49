package applications;

import static java.nio.charset.StandardCharsets.US_ASCII;

import java.io.IOException;
import java.net.InetAddress;
import java.net.Socket;
import java.util.ArrayList;
import java.util.List;

/** HTTP clients with a cookie each. They need no threads, so that only the server has any. */
final class Browsers {
  static final int COUNT = 8;

  private static final String SET_COOKIE = "Set-Cookie: ";

  private final int port;
  private final String[] cookies = new String[COUNT];

  Browsers(int port) {
    this.port = port;
  }

  /** Sends a request from every browser before it reads any response, and prints the responses. */
  void visit(String path) throws IOException {
    List<Socket> connections = new ArrayList<>();
    for (int browser = 0; browser < COUNT; browser++) {
      Socket connection = new Socket(InetAddress.getLoopbackAddress(), port);
      connections.add(connection);
      String cookie = cookies[browser] == null ? "" : "Cookie: " + cookies[browser] + "\r\n";
      String request = "GET " + path + "?user=" + browser + " HTTP/1.0\r\n" + cookie + "\r\n";
      connection.getOutputStream().write(request.getBytes(US_ASCII));
    }
    for (int browser = 0; browser < COUNT; browser++) {
      try (Socket connection = connections.get(browser)) {
        receive(browser, new String(connection.getInputStream().readAllBytes(), US_ASCII));
      }
    }
  }

  private void receive(int browser, String response) {
    List<String> lines = response.lines().toList();
    for (String line : lines) {
      if (line.startsWith(SET_COOKIE)) {
        cookies[browser] = line.substring(SET_COOKIE.length()).split(";")[0];
      }
    }
    System.out.println(lines.get(0) + ": " + lines.get(lines.size() - 1));
  }
}
