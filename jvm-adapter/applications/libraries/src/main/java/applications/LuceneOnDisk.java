package applications;

import java.nio.file.Path;
import org.apache.lucene.store.Directory;
import org.apache.lucene.store.FSDirectory;

/** Workers build one Lucene index in a directory, which the writer locks. */
public final class LuceneOnDisk {
  private LuceneOnDisk() {}

  public static void main(String[] args) throws Exception {
    try (Directory directory = FSDirectory.open(Path.of("index"))) {
      Catalog.indexInPool(directory);
    }
  }
}
