package applications;

import org.apache.lucene.store.ByteBuffersDirectory;
import org.apache.lucene.store.Directory;

/** Workers build one Lucene index in memory. */
public final class LuceneInMemory {
  private LuceneInMemory() {}

  public static void main(String[] args) throws Exception {
    try (Directory directory = new ByteBuffersDirectory()) {
      Catalog.indexInPool(directory);
    }
  }
}
