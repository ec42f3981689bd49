package bench.libraries;

import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import org.apache.lucene.analysis.standard.StandardAnalyzer;
import org.apache.lucene.document.Field;
import org.apache.lucene.document.TextField;
import org.apache.lucene.index.DirectoryReader;
import org.apache.lucene.index.IndexWriter;
import org.apache.lucene.index.IndexWriterConfig;
import org.apache.lucene.index.Term;
import org.apache.lucene.search.BooleanClause;
import org.apache.lucene.search.BooleanQuery;
import org.apache.lucene.search.IndexSearcher;
import org.apache.lucene.search.ScoreDoc;
import org.apache.lucene.search.TermQuery;
import org.apache.lucene.store.Directory;
import org.apache.lucene.store.MMapDirectory;

/** Threads use one searcher on a mapped index to find the ten best documents for two words. */
public final class LuceneSearch extends PooledWorkload {
  static final int VOCABULARY = 50_000;

  private static final int DOCUMENTS = 200_000;
  private static final int WORDS_PER_DOCUMENT = 50;
  private static final int QUERIES = 1000;

  private final IndexSearcher searcher;

  public LuceneSearch(Path index) throws IOException {
    searcher = new IndexSearcher(DirectoryReader.open(new MMapDirectory(index)));
  }

  public static void createIndex(Path path) throws IOException {
    Text text = new Text(1, VOCABULARY);
    try (Directory directory = new MMapDirectory(path);
        IndexWriter writer =
            new IndexWriter(directory, new IndexWriterConfig(new StandardAnalyzer()))) {
      for (int i = 0; i < DOCUMENTS; i++) {
        String line = text.line(WORDS_PER_DOCUMENT);
        writer.addDocument(List.of(new TextField("text", line, Field.Store.NO)));
      }
    }
  }

  @Override
  long part(int index) throws IOException {
    Text text = new Text(2, VOCABULARY);
    long checksum = 0;
    for (int i = 0; i < QUERIES; i++) {
      BooleanQuery.Builder query = new BooleanQuery.Builder();
      for (int j = 0; j < 2; j++) {
        query.add(new TermQuery(new Term("text", text.word())), BooleanClause.Occur.SHOULD);
      }
      for (ScoreDoc hit : searcher.search(query.build(), 10).scoreDocs) {
        checksum = checksum * 31 + hit.doc;
      }
    }
    return checksum;
  }
}
