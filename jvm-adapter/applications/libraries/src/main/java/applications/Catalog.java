package applications;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.StringJoiner;
import org.apache.lucene.analysis.standard.StandardAnalyzer;
import org.apache.lucene.document.Document;
import org.apache.lucene.document.Field;
import org.apache.lucene.document.NumericDocValuesField;
import org.apache.lucene.document.StringField;
import org.apache.lucene.document.TextField;
import org.apache.lucene.index.DirectoryReader;
import org.apache.lucene.index.IndexWriter;
import org.apache.lucene.index.IndexWriterConfig;
import org.apache.lucene.index.Term;
import org.apache.lucene.search.IndexSearcher;
import org.apache.lucene.search.PhraseQuery;
import org.apache.lucene.search.Query;
import org.apache.lucene.search.ScoreDoc;
import org.apache.lucene.search.Sort;
import org.apache.lucene.search.SortField;
import org.apache.lucene.search.TermQuery;
import org.apache.lucene.store.Directory;

/** The documents and queries of the Lucene programs. */
final class Catalog {
  private static final int DOCUMENTS_PER_PART = 250;
  private static final int WORDS_PER_DOCUMENT = 20;
  private static final int VOCABULARY = 50;

  private Catalog() {}

  static IndexWriter openWriter(Directory directory) throws IOException {
    return new IndexWriter(directory, new IndexWriterConfig(new StandardAnalyzer()));
  }

  /** Adds the documents that belong to one worker, and returns their number. */
  static int addPart(IndexWriter writer, int part) throws IOException {
    for (int id = part * DOCUMENTS_PER_PART; id < (part + 1) * DOCUMENTS_PER_PART; id++) {
      Random random = new Random(id);
      StringJoiner text = new StringJoiner(" ");
      for (int i = 0; i < WORDS_PER_DOCUMENT; i++) {
        text.add("word" + random.nextInt(VOCABULARY));
      }
      Document document = new Document();
      document.add(new StringField("name", "item" + id, Field.Store.YES));
      document.add(new NumericDocValuesField("id", id));
      document.add(new TextField("text", text.toString(), Field.Store.NO));
      writer.addDocument(document);
    }
    return DOCUMENTS_PER_PART;
  }

  /** Has the workers fill an index through one writer, and then searches it. */
  static void indexInPool(Directory directory) throws Exception {
    try (IndexWriter writer = openWriter(directory)) {
      System.out.println("added " + Work.inPool(worker -> addPart(writer, worker)));
    }
    try (DirectoryReader reader = DirectoryReader.open(directory)) {
      System.out.println(reader.numDocs() + " documents");
      System.out.println(search(new IndexSearcher(reader), 0));
    }
  }

  /** Describes the hits of a term and of a phrase, whatever the order of the index. */
  static String search(IndexSearcher searcher, int word) throws IOException {
    Query term = new TermQuery(new Term("text", "word" + word));
    Query phrase = new PhraseQuery("text", "word" + word, "word" + (word + 1));
    Sort byId = new Sort(new SortField("id", SortField.Type.LONG));
    List<String> names = new ArrayList<>();
    for (ScoreDoc hit : searcher.search(phrase, 3, byId).scoreDocs) {
      names.add(searcher.storedFields().document(hit.doc).get("name"));
    }
    return term + " has " + searcher.count(term) + " hits, " + phrase + " is in " + names;
  }
}
