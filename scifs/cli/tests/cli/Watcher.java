import static java.nio.file.StandardWatchEventKinds.ENTRY_CREATE;
import static java.nio.file.StandardWatchEventKinds.ENTRY_DELETE;
import static java.nio.file.StandardWatchEventKinds.ENTRY_MODIFY;

import java.nio.file.Path;
import java.nio.file.WatchEvent;
import java.nio.file.WatchKey;
import java.nio.file.WatchService;

/** Prints the events of a directory. */
public class Watcher {
  public static void main(String[] arguments) throws Exception {
    Path directory = Path.of(arguments[0]);
    WatchService service = directory.getFileSystem().newWatchService();
    directory.register(service, ENTRY_CREATE, ENTRY_MODIFY, ENTRY_DELETE);
    System.out.println("ready");
    while (true) {
      WatchKey key = service.take();
      for (WatchEvent<?> event : key.pollEvents()) {
        System.out.println(event.kind() + " " + event.context());
      }
      key.reset();
    }
  }
}
