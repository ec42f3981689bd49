package applications;

import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpSession;
import java.io.IOException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import org.eclipse.jetty.ee10.servlet.ServletContextHandler;
import org.eclipse.jetty.server.Server;
import org.eclipse.jetty.server.ServerConnector;
import org.eclipse.jetty.util.thread.QueuedThreadPool;

/** Jetty counts visits in sessions. Given a port, it serves other processes until it is ended. */
public final class JettySessions {
  private JettySessions() {}

  private static final class Visits extends HttpServlet {
    private static final long serialVersionUID = 1;

    private final transient CountDownLatch firstRequests;

    Visits(int concurrentRequests) {
      firstRequests = new CountDownLatch(concurrentRequests);
    }

    @Override
    protected void doGet(HttpServletRequest request, HttpServletResponse response)
        throws IOException {
      Work.meet(firstRequests);
      HttpSession session = request.getSession();
      if (session.isNew()) {
        session.setAttribute("user", request.getParameter("user"));
        session.setAttribute("visits", new AtomicInteger());
      }
      int visits = ((AtomicInteger) session.getAttribute("visits")).incrementAndGet();
      response.setContentType("text/plain");
      response.getWriter().println("visit " + visits + " of user " + session.getAttribute("user"));
    }
  }

  /** Lets a test tell the memory that is in use from garbage, which jcmd cannot collect. */
  private static final class Collection extends HttpServlet {
    private static final long serialVersionUID = 1;

    @Override
    protected void doGet(HttpServletRequest request, HttpServletResponse response) {
      System.gc();
    }
  }

  /** Gives the threads predictable names, for {@code --place}. */
  private static final class NumberedPool extends QueuedThreadPool {
    private final AtomicInteger threads = new AtomicInteger();

    @Override
    public Thread newThread(Runnable task) {
      Thread thread = super.newThread(task);
      thread.setName("jetty-" + threads.incrementAndGet());
      return thread;
    }
  }

  public static void main(String[] args) throws Exception {
    if (args.length > 0) {
      start(Integer.parseInt(args[0]), new Visits(1));
      System.out.println("listening");
      return;
    }
    Server server = start(0, new Visits(Browsers.COUNT));
    try {
      ServerConnector connector = (ServerConnector) server.getConnectors()[0];
      Browsers browsers = new Browsers(connector.getLocalPort());
      for (int round = 0; round < 5; round++) {
        browsers.visit("/visits");
      }
    } finally {
      server.stop();
    }
  }

  private static Server start(int port, Visits visits) throws Exception {
    ServletContextHandler context = new ServletContextHandler(ServletContextHandler.SESSIONS);
    context.addServlet(visits, "/visits");
    context.addServlet(new Collection(), "/collection");
    Server server = new Server(new NumberedPool());
    ServerConnector connector = new ServerConnector(server);
    connector.setPort(port);
    // A timeout would hide a connection that stays open by mistake.
    connector.setIdleTimeout(0);
    server.addConnector(connector);
    server.setHandler(context);
    server.start();
    return server;
  }
}
