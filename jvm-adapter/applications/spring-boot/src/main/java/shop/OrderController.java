package shop;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.RestController;

/** Counts each customer's orders, and answers in JSON. */
@RestController
class OrderController {
  record Receipt(String customer, int orders) {}

  private final Map<String, Integer> orders = new ConcurrentHashMap<>();

  /** Keeps Tomcat from serving all requests with a few of its threads. */
  private final CountDownLatch firstRequests = new CountDownLatch(Shop.CUSTOMERS);

  @GetMapping("/orders/{customer}")
  Receipt order(@PathVariable("customer") String customer) throws InterruptedException {
    System.err.println("pid work " + ProcessHandle.current().pid());
    firstRequests.countDown();
    firstRequests.await();
    return new Receipt(customer, orders.merge(customer, 1, Integer::sum));
  }
}
