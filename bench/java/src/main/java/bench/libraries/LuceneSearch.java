package bench.libraries;

import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.stream.Stream;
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

  /** Returns queries of two words each. */
  public static List<String> queries(int count) {
    Text text = new Text(2, VOCABULARY);
    return Stream.generate(() -> text.line(2)).limit(count).toList();
  }

  /** Returns a hash of the ten best documents for any of the words. */
  public static long hashOfHits(IndexSearcher searcher, String words) throws IOException {
    BooleanQuery.Builder query = new BooleanQuery.Builder();
    for (String word : words.split(" ")) {
      query.add(new TermQuery(new Term("text", word)), BooleanClause.Occur.SHOULD);
    }
    long hash = 0;
    for (ScoreDoc hit : searcher.search(query.build(), 10).scoreDocs) {
      hash = hash * 31 + hit.doc;
    }
    return hash;
  }

  @Override
  long part(int index) throws IOException {
    long checksum = 0;
    for (String query : queries(QUERIES)) {
      checksum = checksum * 31 + hashOfHits(searcher, query);
    }
    return checksum;
  }
}
