package scifs.jvm.job;

import scifs.jvm.runtime.type.ClassPool;

/** Answers the runtime's questions about classes and their loaders. */
final class SharedClassPool extends ClassPool {
  @Override
  public Entry entryOf(Class<?> type) {
    if (type.isHidden()) {
      return HiddenClasses.recordOf(type);
    }
    return entryOf(type.getClassLoader(), type.getName());
  }

  @Override
  public Entry entryOf(ClassLoader loader, String name) {
    Definition definition = Namespace.of(loader).definition(name);
    return definition == null ? null : definition.record();
  }

  @Override
  public byte[] classFile(ClassLoader loader, String name) {
    Definition definition = Namespace.of(loader).definition(name);
    return definition == null ? null : definition.localBytes();
  }

  @Override
  public String idOf(ClassLoader loader) {
    return Loaders.idOf(loader);
  }

  @Override
  public ClassLoader findLoader(String id) {
    return Loaders.find(id);
  }

  @Override
  public Class<?> findClass(ClassLoader loader, String name) throws ClassNotFoundException {
    return Namespace.of(loader).findDefined(name);
  }

  @Override
  public String idOfHidden(Class<?> type) {
    return HiddenClasses.idOf(type);
  }

  @Override
  public Class<?> findHidden(String id) {
    return HiddenClasses.find(id);
  }
}
