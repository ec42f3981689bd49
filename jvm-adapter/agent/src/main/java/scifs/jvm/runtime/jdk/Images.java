package scifs.jvm.runtime.jdk;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.reflect.Method;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.barrier.UnsafeAccess;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;

/**
 * Lets Java2D draw on shared images. Its native loops get their barriers from the hooks of the JNI
 * functions, like the native code of the application.
 *
 * <p>This module cannot refer to the classes of {@code java.desktop} directly.
 */
public final class Images {
  private static final String IMAGE = "java.awt.image.BufferedImage";
  private static final String RASTER = "java.awt.image.Raster";

  private Images() {}

  private static Class<?> type(String name) throws ClassNotFoundException {
    return Class.forName(name, false, null);
  }

  private static Object call(Object receiver, String owner, String name)
      throws ReflectiveOperationException {
    Method method = type(owner).getDeclaredMethod(name);
    method.setAccessible(true);
    return method.invoke(receiver);
  }

  /**
   * Makes a surface keep the arrays to which its native code has only weak references. The image
   * does not suffice, because a mirror's references can be evicted.
   */
  @OnEntry("sun/awt/image/BufImgSurfaceData.initRaster")
  public static void keepArrays(
      Object surface,
      Object pixels,
      int offset,
      int bitOffset,
      int width,
      int height,
      int pixelStride,
      int scanStride,
      Object indexedModel)
      throws ClassNotFoundException {
    Object palette = null;
    if (indexedModel != null) {
      long field = Jdk.offset(type("java.awt.image.IndexColorModel"), "rgb");
      palette = UnsafeAccess.getReference(U, indexedModel, field);
    }
    Object[] kept = {pixels, indexedModel, palette};
    Jdk.set(surface, type("sun.awt.image.BufImgSurfaceData"), Names.SURFACE_ARRAYS, kept);
  }

  /** Accepts an image or a raster. Programs also share just the array of pixels. */
  private static boolean isShared(Object image) throws ReflectiveOperationException {
    if (image == null) {
      return false;
    }
    if (Addresses.isShared(image)) {
      return true;
    }
    Object raster = type(IMAGE).isInstance(image) ? call(image, IMAGE, "getRaster") : image;
    Object buffer = call(raster, RASTER, "getDataBuffer");
    if (Addresses.isShared(buffer)) {
      return true;
    }
    // Only the JDK's buffers have this field, and native loops use no others.
    return buffer.getClass().getClassLoader() == null
        && Addresses.isShared(Jdk.get(buffer, buffer.getClass(), "data"));
  }

  /**
   * These filters call Java code inside a critical region, where the barriers of a shared image
   * could wait for a collection that waits for them.
   */
  @OnEntry("sun/awt/image/ImagingLib.filter")
  public static void beforeFiltering(Object operation, Object source, Object target)
      throws ReflectiveOperationException {
    if (isShared(source) || isShared(target)) {
      throw new IllegalStateException(
          operation.getClass().getName()
              + " cannot use a shared image; draw that on a new image first");
    }
  }
}
