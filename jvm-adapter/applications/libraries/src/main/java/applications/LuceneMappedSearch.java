package applications;

import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.apache.lucene.index.DirectoryReader;
import org.apache.lucene.index.IndexWriter;
import org.apache.lucene.search.IndexSearcher;
import org.apache.lucene.store.Directory;
import org.apache.lucene.store.MMapDirectory;

/** Workers search one Lucene index, whose files {@code main} has mapped. */
public final class LuceneMappedSearch {
  private static final int SEARCHES_PER_WORKER = 10;

  private LuceneMappedSearch() {}

  public static void main(String[] args) throws Exception {
    try (Directory directory = new MMapDirectory(Path.of("index"))) {
      try (IndexWriter writer = Catalog.openWriter(directory)) {
        for (int part = 0; part < Work.WORKERS; part++) {
          Catalog.addPart(writer, part);
        }
      }
      try (DirectoryReader reader = DirectoryReader.open(directory)) {
        IndexSearcher searcher = new IndexSearcher(reader);
        for (List<String> results : Work.inPool(worker -> search(searcher, worker))) {
          System.out.println(String.join("\n", results));
        }
      }
    }
  }

  private static List<String> search(IndexSearcher searcher, int worker) throws Exception {
    List<String> results = new ArrayList<>();
    for (int i = 0; i < SEARCHES_PER_WORKER; i++) {
      results.add(Catalog.search(searcher, worker * SEARCHES_PER_WORKER + i));
    }
    return results;
  }
}
