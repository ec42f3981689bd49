package scifs.jvm.job;

import java.util.Map;
import scifs.jvm.runtime.type.ClassPool;

/** Keeps the records of classes in the {@link Job}. */
final class SharedClassPool extends ClassPool {
  @Override
  protected Entry enter(String name, int checksum) {
    Map<String, ClassRecord> classes = Job.current().classes;
    ClassRecord record;
    synchronized (classes) {
      record = classes.get(name);
      if (record == null) {
        classes.put(name, record = new ClassRecord(name, checksum));
      }
    }
    if (record.checksum != checksum) {
      throw new LinkageError(
          "the class "
              + name
              + " differs between rank "
              + record.firstRank
              + " and rank "
              + Job.rank()
              + "; use the same class files everywhere");
    }
    return record;
  }

  @Override
  public boolean isInitialized(String name) {
    Map<String, ClassRecord> classes = Job.current().classes;
    synchronized (classes) {
      ClassRecord record = classes.get(name);
      return record != null && record.isInitialized();
    }
  }

  @Override
  public Entry enterPrivate(String name) {
    return new ClassRecord(name, 0);
  }
}
