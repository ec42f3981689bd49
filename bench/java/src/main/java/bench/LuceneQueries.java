package bench;

import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.SplittableRandom;
import java.util.StringJoiner;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.FutureTask;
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

/** Two threads use one searcher on a mapped index to find the ten best documents for two words. */
public final class LuceneQueries {
  private static final int DOCUMENTS = 200_000;
  private static final int WORDS_PER_DOCUMENT = 50;
  private static final int VOCABULARY = 50_000;
  private static final int THREADS = 2;
  private static final int QUERIES_PER_BATCH = 200;
  private static final int PHASE_MILLIS = 15_000;

  private record Share(double batchNanos, long checksum) {}

  public static void main(String[] args) throws Exception {
    try (Directory directory = new MMapDirectory(Path.of(args[0]));
        DirectoryReader reader = DirectoryReader.open(directory)) {
      IndexSearcher searcher = new IndexSearcher(reader);
      Set<Long> pids = ConcurrentHashMap.newKeySet();
      CyclicBarrier start = new CyclicBarrier(THREADS);
      List<FutureTask<Share>> shares = new ArrayList<>();
      for (int i = 0; i < THREADS; i++) {
        FutureTask<Share> share =
            new FutureTask<>(
                () -> {
                  pids.add(ProcessHandle.current().pid());
                  long checksum = batch(searcher);
                  start.await();
                  return new Share(Timing.steadyState(PHASE_MILLIS, () -> batch(searcher)), checksum);
                });
        shares.add(share);
        new Thread(share).start();
      }
      double queriesPerNano = 0;
      long checksum = 0;
      for (FutureTask<Share> share : shares) {
        queriesPerNano += QUERIES_PER_BATCH / share.get().batchNanos();
        checksum += share.get().checksum();
      }
      new Result("query", 1 / queriesPerNano, checksum, pids.size()).print();
    }
  }

  static void createIndex(Path path) throws IOException {
    SplittableRandom random = new SplittableRandom(1);
    try (Directory directory = new MMapDirectory(path);
        IndexWriter writer =
            new IndexWriter(directory, new IndexWriterConfig(new StandardAnalyzer()))) {
      for (int i = 0; i < DOCUMENTS; i++) {
        StringJoiner text = new StringJoiner(" ");
        for (int j = 0; j < WORDS_PER_DOCUMENT; j++) {
          text.add(word(random));
        }
        writer.addDocument(List.of(new TextField("text", text.toString(), Field.Store.NO)));
      }
    }
  }

  /** The frequencies follow Zipf's law, as those of a natural language do. */
  private static String word(SplittableRandom random) {
    return "word" + (int) Math.pow(VOCABULARY, random.nextDouble());
  }

  /** Runs the same queries every time, and returns a hash of their hits. */
  private static long batch(IndexSearcher searcher) throws IOException {
    SplittableRandom random = new SplittableRandom(2);
    long checksum = 0;
    for (int i = 0; i < QUERIES_PER_BATCH; i++) {
      BooleanQuery.Builder query = new BooleanQuery.Builder();
      for (int j = 0; j < 2; j++) {
        query.add(new TermQuery(new Term("text", word(random))), BooleanClause.Occur.SHOULD);
      }
      for (ScoreDoc hit : searcher.search(query.build(), 10).scoreDocs) {
        checksum = checksum * 31 + hit.doc;
      }
    }
    return checksum;
  }
}
