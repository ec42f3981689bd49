package scifs.jvm.job;

import scifs.jvm.runtime.type.ClassPool;

/** Answers the runtime's questions about classes and their loaders. */
final class SharedClassPool extends ClassPool {
  @Override
  public Entry entryOf(Class<?> type) {
    if (type.isHidden()) {
      return HiddenClasses.recordOf(type);
    }
    String name = type.getName();
    if (type.getClassLoader() == null) {
      // Each JVM reads what has been appended to the boot class path for itself.
      return (Entry) Job.current().singleton("class " + name, new ClassRecord(name));
    }
    return entryOf(type.getClassLoader(), name);
  }

  @Override
  public Entry entryOf(ClassLoader loader, String name) {
    Definition definition = Namespace.of(loader).definition(name);
    return definition == null ? null : definition.record();
  }

  @Override
  public Object allocateEarly(Class<?> type) {
    return EarlyInstances.allocate(type);
  }

  @Override
  public byte[] classFile(ClassLoader loader, String name) {
    Definition definition = Namespace.of(loader).definition(name);
    return definition == null || Job.size() == 1 ? null : definition.localBytes();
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
  public boolean decideOnMonitor(ClassLoader loader) {
    return Loaders.decideOnMonitor(loader);
  }

  @Override
  public Module findModule(String name) {
    return ModulePath.layer().findModule(name).orElseThrow();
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
