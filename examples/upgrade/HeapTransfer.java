import java.io.BufferedInputStream;
import java.io.BufferedOutputStream;
import java.io.IOException;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import scifs.Cluster;

/**
 * Copies named objects from one heap file to another, through Java serialization. The two heaps may
 * belong to different releases of SciFS; see docs/operations/upgrading.md.
 */
public final class HeapTransfer {
  private HeapTransfer() {}

  public static void main(String[] args) throws IOException, ClassNotFoundException {
    if (args.length > 2 && args[0].equals("export")) {
      export(Path.of(args[1]), List.of(args).subList(2, args.length));
    } else if (args.length == 2 && args[0].equals("import")) {
      load(Path.of(args[1]));
    } else {
      System.err.println("usage: HeapTransfer export FILE NAME... | HeapTransfer import FILE");
      System.exit(1);
    }
  }

  private static void export(Path file, List<String> names) throws IOException {
    // One stream holds all objects, so that those which several names reach stay shared.
    Map<String, Object> objects = new LinkedHashMap<>();
    for (String name : names) {
      Object object = Cluster.lookup(name, Object.class);
      if (object == null) {
        throw new IllegalArgumentException("the heap has no object named " + name);
      }
      objects.put(name, object);
    }
    var bytes = Files.newOutputStream(file, StandardOpenOption.CREATE_NEW);
    try (var out = new ObjectOutputStream(new BufferedOutputStream(bytes))) {
      out.writeObject(objects);
    }
  }

  private static void load(Path file) throws IOException, ClassNotFoundException {
    try (var in = new ObjectInputStream(new BufferedInputStream(Files.newInputStream(file)))) {
      for (var entry : ((Map<?, ?>) in.readObject()).entrySet()) {
        Cluster.bind((String) entry.getKey(), entry.getValue());
      }
    }
  }
}
