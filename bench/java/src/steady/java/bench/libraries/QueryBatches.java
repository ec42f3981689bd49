package bench.libraries;

import bench.SteadyRounds;
import java.io.IOException;
import java.nio.file.Path;
import org.apache.lucene.index.DirectoryReader;
import org.apache.lucene.index.Term;
import org.apache.lucene.search.BooleanClause;
import org.apache.lucene.search.BooleanQuery;
import org.apache.lucene.search.IndexSearcher;
import org.apache.lucene.search.Query;
import org.apache.lucene.search.ScoreDoc;
import org.apache.lucene.search.TermQuery;
import org.apache.lucene.store.MMapDirectory;

/** Lucene answers batches of queries on the index of {@link LuceneSearch}, with one searcher. */
public final class QueryBatches extends TaskWorkload {
  private static final int TASKS = 16;
  private static final int QUERIES_PER_TASK = 50;
  private static final int WORDS_PER_QUERY = 4;
  private static final int HITS = 10;

  private final IndexSearcher searcher;

  private QueryBatches(Path index) throws IOException {
    searcher = new IndexSearcher(DirectoryReader.open(new MMapDirectory(index)));
  }

  /** Repeats the round. The arguments are a number of seconds and the directory of the index. */
  public static void main(String[] args) throws Exception {
    SteadyRounds.run(new QueryBatches(Path.of(args[1])), Integer.parseInt(args[0]));
  }

  @Override
  public long round() throws Exception {
    return runTasks(TASKS, this::searchBatch);
  }

  private long searchBatch(int seed) throws IOException {
    Text text = new Text(seed, LuceneSearch.VOCABULARY);
    long checksum = 0;
    for (int i = 0; i < QUERIES_PER_TASK; i++) {
      for (ScoreDoc hit : searcher.search(nextQuery(text), HITS).scoreDocs) {
        checksum = checksum * 31 + hit.doc;
      }
    }
    return checksum;
  }

  private static Query nextQuery(Text text) {
    BooleanQuery.Builder anyWord = new BooleanQuery.Builder();
    for (int i = 0; i < WORDS_PER_QUERY; i++) {
      anyWord.add(new TermQuery(new Term("text", text.word())), BooleanClause.Occur.SHOULD);
    }
    return anyWord.build();
  }
}
