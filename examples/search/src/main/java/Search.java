import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.Executors;
import java.util.stream.Stream;
import org.apache.lucene.analysis.Analyzer;
import org.apache.lucene.analysis.standard.StandardAnalyzer;
import org.apache.lucene.document.Document;
import org.apache.lucene.document.Field;
import org.apache.lucene.document.StoredField;
import org.apache.lucene.document.TextField;
import org.apache.lucene.index.DirectoryReader;
import org.apache.lucene.index.IndexWriter;
import org.apache.lucene.index.IndexWriterConfig;
import org.apache.lucene.search.IndexSearcher;
import org.apache.lucene.search.Query;
import org.apache.lucene.search.ScoreDoc;
import org.apache.lucene.store.Directory;
import org.apache.lucene.store.MMapDirectory;
import org.apache.lucene.util.QueryBuilder;

/**
 * A search service for the paragraphs of text files. It is an ordinary Lucene program.
 *
 * <pre>
 * mvn -f examples/search package
 * scifs java --nodes 3 --place 'pool-*=spread' --cache /tmp/index -jar examples/search/target/search.jar docs /tmp/index 8080
 * curl 'localhost:8080/?lazy+arrays'
 * </pre>
 *
 * <p>The index and the port are on the machine of rank 0, and the pool's threads answer queries in
 * all JVMs. Without {@code --place}, only long queries under a high load would leave rank 0.
 *
 * <p>Lucene never changes a file that it has written, so {@code --cache} is safe. With it, the
 * index crosses to the cluster's memory once, and every JVM maps it from there.
 */
public final class Search {
  private static final int THREADS = 6;
  private static final int HITS = 3;
  private static final Analyzer ANALYZER = new StandardAnalyzer();

  private Search() {}

  public static void main(String[] args) throws IOException {
    if (args.length != 3) {
      System.err.println("usage: search.jar TEXT_DIRECTORY INDEX_DIRECTORY PORT");
      System.exit(2);
    }
    Directory index = new MMapDirectory(Path.of(args[1]));
    if (!DirectoryReader.indexExists(index)) {
      build(index, Path.of(args[0]));
    }
    IndexSearcher searcher = new IndexSearcher(DirectoryReader.open(index));

    int port = Integer.parseInt(args[2]);
    HttpServer server =
        HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), port), 0);
    server.createContext("/", exchange -> answer(exchange, searcher));
    server.setExecutor(Executors.newFixedThreadPool(THREADS));
    server.start();
    System.out.printf(
        "serving %d paragraphs on port %d%n",
        searcher.getIndexReader().numDocs(), server.getAddress().getPort());
  }

  private static void build(Directory index, Path texts) throws IOException {
    List<Path> files;
    try (Stream<Path> tree = Files.walk(texts)) {
      files = tree.filter(file -> file.toString().matches(".*\\.(md|txt)")).sorted().toList();
    }
    try (IndexWriter writer = new IndexWriter(index, new IndexWriterConfig(ANALYZER))) {
      for (Path file : files) {
        for (String paragraph : Files.readString(file).split("\n\\s*\n")) {
          Document document = new Document();
          document.add(new StoredField("file", texts.relativize(file).toString()));
          document.add(new TextField("text", paragraph.strip(), Field.Store.YES));
          writer.addDocument(document);
        }
      }
    }
  }

  private static void answer(HttpExchange exchange, IndexSearcher searcher) throws IOException {
    try (exchange) {
      String words = exchange.getRequestURI().getQuery();
      Query query =
          words == null ? null : new QueryBuilder(ANALYZER).createBooleanQuery("text", words);
      String text = query == null ? "usage: /?WORD+WORD\n" : describeHits(searcher, query);
      byte[] body = text.getBytes(UTF_8);
      exchange.getResponseHeaders().set("Content-Type", "text/plain; charset=utf-8");
      exchange.getResponseHeaders().set("Process", Long.toString(ProcessHandle.current().pid()));
      exchange.sendResponseHeaders(query == null ? 400 : 200, body.length);
      exchange.getResponseBody().write(body);
    }
  }

  private static String describeHits(IndexSearcher searcher, Query query) throws IOException {
    StringBuilder text = new StringBuilder(searcher.count(query) + " paragraphs match\n");
    for (ScoreDoc hit : searcher.search(query, HITS).scoreDocs) {
      Document document = searcher.storedFields().document(hit.doc);
      text.append("\n[" + document.get("file") + "]\n" + document.get("text") + "\n");
    }
    return text.toString();
  }
}
