package bench.libraries;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;

/** Threads write and parse orders with one shared Jackson {@code ObjectMapper}. */
public final class JsonRoundTrip extends PooledWorkload {
  private static final int ORDERS = 60_000;

  public record Item(String name, int quantity, double price) {}

  public record Order(long id, String customer, List<Item> items, Map<String, String> notes) {}

  private final ObjectMapper mapper = new ObjectMapper();

  @Override
  long part(int index) throws IOException {
    Text text = new Text(index, 1000);
    long checksum = 0;
    for (int id = 0; id < ORDERS; id++) {
      List<Item> items = new ArrayList<>();
      for (int i = 0; i < 4; i++) {
        items.add(new Item(text.word(), i + 1, id % 100 + 0.25));
      }
      Order order = new Order(id, text.word(), items, Map.of("gift", text.line(3)));
      Order parsed = mapper.readValue(mapper.writeValueAsString(order), Order.class);
      checksum = checksum * 31 + parsed.hashCode();
    }
    return checksum;
  }
}
