package scifs.jvm.runtime;

import java.lang.reflect.Method;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnEntry;

/**
 * Lets Java2D draw on shared images. Its native loops would use the stale local pixels, so a shared
 * image gets the surface of a custom image type, whose loops are written in Java.
 *
 * <p>This module cannot refer to the classes of {@code java.desktop} directly.
 */
public final class Images {
  private static final String GRAPHICS = "sun/java2d/SunGraphics2D.";

  /** Set once an image has been shared after it was drawn on. */
  private static volatile boolean hasStaleSurfaces;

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

  /** Returns null unless the class is that of an image. */
  static Customization customization(Class<?> candidate) {
    Class<?> base = candidate;
    while (base != null && !base.getName().equals("java.awt.image.BufferedImage")) {
      base = base.getSuperclass();
    }
    return base == null ? null : new SurfaceReset(base);
  }

  private static final class SurfaceReset extends Customization {
    private final Class<?> image;

    SurfaceReset(Class<?> bufferedImage) {
      super(bufferedImage);
      image = bufferedImage.getSuperclass();
    }

    @Override
    protected void beforePromotion(Object object) {
      if (Jdk.get(object, image, "surfaceManager") != null) {
        Jdk.set(object, image, "surfaceManager", null);
        hasStaleSurfaces = true;
      }
    }
  }

  /** Accepts an image or a raster. Programs also share just the array of pixels. */
  public static boolean isShared(Object image) throws ReflectiveOperationException {
    if (image == null || Addresses.isShared(image)) {
      return image != null;
    }
    boolean isImage = type("java.awt.image.BufferedImage").isInstance(image);
    Object raster = isImage ? call(image, "java.awt.image.BufferedImage", "getRaster") : image;
    Object buffer = call(raster, "java.awt.image.Raster", "getDataBuffer");
    return buffer.getClass().getClassLoader() == null
        && Addresses.isShared(Jdk.get(buffer, buffer.getClass(), "data"));
  }

  @Intercept(
      value = "sun/awt/image/BufImgSurfaceData.createData(Ljava/awt/image/BufferedImage;",
      when = "isShared")
  public static Object createSurface(Object image) throws ReflectiveOperationException {
    Object raster = call(image, "java.awt.image.BufferedImage", "getRaster");
    Class<?> surfaceType = Class.forName("sun.java2d.loops.SurfaceType", true, null);
    var constructor =
        type("sun.awt.image.BufImgSurfaceData")
            .getConstructor(
                type("java.awt.image.DataBuffer"),
                type("java.awt.image.BufferedImage"),
                surfaceType,
                double.class,
                double.class);
    constructor.setAccessible(true);
    Object buffer = call(raster, "java.awt.image.Raster", "getDataBuffer");
    Object surface =
        constructor.newInstance(
            buffer, image, Jdk.get(surfaceType, surfaceType, "Custom"), 1.0, 1.0);
    call(surface, "sun.awt.image.BufImgSurfaceData", "initSolidLoops");
    return surface;
  }

  /** Replaces the surface of a graphics context whose image has been shared since its creation. */
  @OnEntry({
    GRAPHICS + "clearRect",
    GRAPHICS + "copyArea",
    GRAPHICS + "draw",
    GRAPHICS + "drawArc",
    GRAPHICS + "drawBytes",
    GRAPHICS + "drawChars",
    GRAPHICS + "drawGlyphVector",
    GRAPHICS + "drawImage",
    GRAPHICS + "drawLine",
    GRAPHICS + "drawOval",
    GRAPHICS + "drawPolygon",
    GRAPHICS + "drawPolyline",
    GRAPHICS + "drawRect",
    GRAPHICS + "drawRoundRect",
    GRAPHICS + "drawString",
    GRAPHICS + "fill",
    GRAPHICS + "fillArc",
    GRAPHICS + "fillOval",
    GRAPHICS + "fillPolygon",
    GRAPHICS + "fillRect",
    GRAPHICS + "fillRoundRect"
  })
  public static void beforeDrawing(Object graphics) throws ReflectiveOperationException {
    Object surface =
        hasStaleSurfaces ? Jdk.get(graphics, graphics.getClass(), "surfaceData") : null;
    if (surface != null && surface.getClass() == type("sun.awt.image.BufImgSurfaceData")) {
      Class<?> kind = type("sun.java2d.loops.SurfaceType");
      if (Addresses.isShared(Jdk.get(surface, surface.getClass(), "bufImg"))
          && call(surface, "sun.java2d.SurfaceData", "getSurfaceType")
              != Jdk.get(kind, kind, "Custom")) {
        call(graphics, "sun.java2d.SunGraphics2D", "revalidateAll");
      }
    }
  }

  /** These filters have no Java implementation. */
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
