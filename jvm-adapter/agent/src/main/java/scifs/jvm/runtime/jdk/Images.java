package scifs.jvm.runtime.jdk;

import java.lang.reflect.Constructor;
import java.lang.reflect.Method;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.barrier.Elements;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.Customization;

/**
 * Lets Java2D draw on shared images. Its native loops would change the pixels unnoticed, so a
 * shared image gets the surface of a custom image type, whose loops are written in Java.
 *
 * <p>This module cannot refer to the classes of {@code java.desktop} directly.
 */
public final class Images {
  private static final String GRAPHICS = "sun/java2d/SunGraphics2D.";
  private static final String IMAGE = "java.awt.image.BufferedImage";
  private static final String RASTER = "java.awt.image.Raster";
  private static final String IMAGE_SURFACE = "sun.awt.image.BufImgSurfaceData";
  private static final String SURFACE_TYPE = "sun.java2d.loops.SurfaceType";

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

  /** Discards the surface of an image when that is shared. */
  static final class SurfaceReset extends Customization {
    SurfaceReset() {
      super(Object.class);
    }

    /** Returns the class of buffered images, or null unless the type is that or a subclass. */
    private static Class<?> imageClassOf(Class<?> type) {
      Class<?> base = type;
      while (base != null && !base.getName().equals(IMAGE)) {
        base = base.getSuperclass();
      }
      return base;
    }

    @Override
    protected boolean appliesTo(Class<?> type) {
      return imageClassOf(type) != null;
    }

    @Override
    public void beforePromotion(Object image) {
      Class<?> owner = imageClassOf(image.getClass()).getSuperclass();
      if (Jdk.get(image, owner, "surfaceManager") != null) {
        Jdk.set(image, owner, "surfaceManager", null);
        hasStaleSurfaces = true;
      }
    }
  }

  /** Accepts an image or a raster. Programs also share just the array of pixels. */
  public static boolean isShared(Object image) throws ReflectiveOperationException {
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

  @Intercept(
      value = "sun/awt/image/BufImgSurfaceData.createData(Ljava/awt/image/BufferedImage;",
      when = "isShared")
  public static Object createSurface(Object image) throws ReflectiveOperationException {
    Object raster = call(image, IMAGE, "getRaster");
    Object buffer = call(raster, RASTER, "getDataBuffer");
    Class<?> surfaceType = Class.forName(SURFACE_TYPE, true, null);
    Object custom = Jdk.get(surfaceType, surfaceType, "Custom");
    Class<?>[] parameters = {
      type("java.awt.image.DataBuffer"), type(IMAGE), surfaceType, double.class, double.class
    };
    Constructor<?> constructor = type(IMAGE_SURFACE).getConstructor(parameters);
    constructor.setAccessible(true);
    Object surface = constructor.newInstance(buffer, image, custom, 1.0, 1.0);
    call(surface, IMAGE_SURFACE, "initSolidLoops");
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
    if (!hasStaleSurfaces) {
      return;
    }
    Object surface = Jdk.get(graphics, graphics.getClass(), "surfaceData");
    if (surface == null || surface.getClass() != type(IMAGE_SURFACE)) {
      return;
    }
    if (!Addresses.isShared(Jdk.get(surface, surface.getClass(), "bufImg"))) {
      return;
    }
    Class<?> surfaceType = type(SURFACE_TYPE);
    Object custom = Jdk.get(surfaceType, surfaceType, "Custom");
    if (call(surface, "sun.java2d.SurfaceData", "getSurfaceType") != custom) {
      call(graphics, "sun.java2d.SunGraphics2D", "revalidateAll");
    }
  }

  /**
   * Records the stores of a native loop, whose pixels may have become shared without their image.
   */
  @OnReturn({
    GRAPHICS + "drawImage(Ljava/awt/image/BufferedImage;",
    GRAPHICS + "clearRect",
    GRAPHICS + "copyArea",
    GRAPHICS + "draw",
    GRAPHICS + "drawArc",
    GRAPHICS + "drawBytes",
    GRAPHICS + "drawChars",
    GRAPHICS + "drawGlyphVector",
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
  public static void afterDrawing(Object graphics) throws ReflectiveOperationException {
    Object surface = Jdk.get(graphics, graphics.getClass(), "surfaceData");
    if (surface == null || !surface.getClass().getName().equals(IMAGE_SURFACE)) {
      return;
    }
    Object image = Jdk.get(surface, surface.getClass(), "bufImg");
    if (Addresses.isShared(image)) {
      // The surface has been replaced, and its loops have barriers.
      return;
    }
    Object raster = Jdk.get(image, SurfaceReset.imageClassOf(image.getClass()), "raster");
    Object buffer = raster == null ? null : Jdk.get(raster, type(RASTER), "dataBuffer");
    if (buffer != null && buffer.getClass().getClassLoader() == null) {
      Elements.afterNativeStores(Jdk.get(buffer, buffer.getClass(), "data"));
    }
  }

  @OnReturn(GRAPHICS + "drawImage(Ljava/awt/Image;")
  public static boolean afterDrawingImage(boolean isComplete, Object graphics)
      throws ReflectiveOperationException {
    afterDrawing(graphics);
    return isComplete;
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
