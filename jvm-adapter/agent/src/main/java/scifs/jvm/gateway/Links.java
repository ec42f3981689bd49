package scifs.jvm.gateway;

import java.nio.channels.spi.AbstractSelectionKey;
import scifs.jvm.job.Job;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.mirror.Exports;
import scifs.jvm.runtime.type.Shape;

/** Reads and creates the links of bound objects. */
public final class Links {
  private static final class Linker implements Exports.Linker {
    @Override
    public Object createLink() {
      return new Link(Job.here(), null);
    }

    @Override
    public boolean isOwn(Object link) {
      return ((Link) link).owner.isHere();
    }

    @Override
    public boolean isFinished(Object object) {
      return object instanceof AbstractSelectionKey key && !key.isValid();
    }
  }

  private Links() {}

  static void install() {
    Exports.install(new Linker());
  }

  /** Starts every method of a bound object that has a link. Returns null to run it here. */
  public static Route route(Object link) {
    Link known = (Link) link;
    return known.delegate == null && known.owner.isHere() ? null : known;
  }

  /** Returns null if the object is not bound, or has never been shared. */
  static Link of(Object object) {
    Shape shape = Shape.of(object.getClass());
    shape.layout();
    return shape.link == null ? null : (Link) Heap.U.getReference(object, shape.link.localOffset);
  }

  /** Returns whether the methods of an object run in another JVM. */
  static boolean isForeign(Object object) {
    Link link = object == null ? null : of(object);
    return link != null && route(link) != null;
  }

  /** Makes an object that is being constructed stand for one of another JVM. */
  static void delegate(Object object, Object delegate) {
    Shape shape = Shape.of(object.getClass());
    shape.layout();
    Heap.U.putReferenceVolatile(object, shape.link.localOffset, new Link(Job.here(), delegate));
  }
}
