// Usage: javac -d classes Render.java
//        scifs java --nodes 3 -cp classes Render image.png [THREADS]
//
// An ordinary multithreaded ray tracer. Under plain `java`, it renders the same image in one
// process.
import java.awt.image.BufferedImage;
import java.io.File;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import java.util.concurrent.atomic.AtomicInteger;
import javax.imageio.ImageIO;

public class Render {
  static final int WIDTH = 960;
  static final int HEIGHT = 540;
  static final int BAND_ROWS = 20;
  static final int SAMPLES = 12;
  static final int MAX_BOUNCES = 4;
  static final Vec EYE = new Vec(0, 2.1, -8);
  static final Vec SUN = new Vec(-0.7, 0.65, -0.45).unit();

  record Vec(double x, double y, double z) {
    Vec plus(Vec v) {
      return new Vec(x + v.x, y + v.y, z + v.z);
    }

    Vec minus(Vec v) {
      return new Vec(x - v.x, y - v.y, z - v.z);
    }

    Vec times(double k) {
      return new Vec(x * k, y * k, z * k);
    }

    Vec mix(Vec v, double share) {
      return times(1 - share).plus(v.times(share));
    }

    double dot(Vec v) {
      return x * v.x + y * v.y + z * v.z;
    }

    Vec unit() {
      return times(1 / Math.sqrt(dot(this)));
    }
  }

  record Sphere(Vec center, double radius, Vec color, double mirror) {
    /** Returns the distance along a ray to the surface, or infinity. */
    double distance(Vec origin, Vec direction) {
      Vec toCenter = center.minus(origin);
      double along = toCenter.dot(direction);
      double square = along * along - toCenter.dot(toCenter) + radius * radius;
      double distance = square < 0 ? -1 : along - Math.sqrt(square);
      return distance > 1e-6 ? distance : Double.POSITIVE_INFINITY;
    }
  }

  final List<Sphere> scene = new ArrayList<>();
  final AtomicInteger nextRow = new AtomicInteger();
  final int width;
  final int height;
  final int[] pixels;

  Render(int width, int height) {
    this.width = width;
    this.height = height;
    pixels = new int[width * height];
    scene.add(new Sphere(new Vec(0, 1.3, 1), 1.3, new Vec(0.6, 0.6, 0.65), 0.85));
    for (int i = 0; i < 12; i++) {
      double angle = (i + 0.5) * Math.PI / 6;
      double radius = i % 2 == 0 ? 0.6 : 0.4;
      Vec center = new Vec(3.2 * Math.sin(angle), radius, 1 - 3.2 * Math.cos(angle));
      Vec color = new Vec(hue(angle), hue(angle + 2.1), hue(angle + 4.2));
      scene.add(new Sphere(center, radius, color, 0.08));
    }
  }

  static double hue(double angle) {
    return 0.02 + 0.9 * Math.pow(0.5 + 0.5 * Math.cos(angle), 2);
  }

  Vec trace(Vec origin, Vec direction, int bounces, Random random) {
    double nearest = direction.y < 0 ? -origin.y / direction.y : Double.POSITIVE_INFINITY;
    Sphere hit = null;
    for (Sphere sphere : scene) {
      double distance = sphere.distance(origin, direction);
      if (distance < nearest) {
        nearest = distance;
        hit = sphere;
      }
    }
    Vec sky =
        new Vec(1, 0.78, 0.58)
            .mix(new Vec(0.1, 0.28, 0.75), Math.min(1, 2.5 * Math.abs(direction.y)));
    if (nearest == Double.POSITIVE_INFINITY) {
      return sky;
    }
    Vec point = origin.plus(direction.times(nearest));
    Vec normal = hit == null ? new Vec(0, 1, 0) : point.minus(hit.center).unit();
    Vec reflected = direction.minus(normal.times(2 * direction.dot(normal)));
    Vec color = hit == null ? floorColor(point) : hit.color;
    Vec jitter =
        new Vec(random.nextFloat() - 0.5, random.nextFloat() - 0.5, random.nextFloat() - 0.5);
    Vec toSun = SUN.plus(jitter.times(0.15)).unit();
    double sunlight = isShadowed(point, toSun) ? 0 : Math.max(0, normal.dot(toSun));
    color = color.times(0.18 + sunlight);
    if (bounces < MAX_BOUNCES) {
      double mirror = hit == null ? 0.15 : hit.mirror;
      double fresnel = mirror + (1 - mirror) * 0.5 * Math.pow(1 + direction.dot(normal), 5);
      color = color.mix(trace(point, reflected, bounces + 1, random), fresnel);
    }
    double highlight = sunlight * Math.pow(Math.max(0, reflected.dot(SUN)), 120);
    return color
        .plus(new Vec(2, 2, 2).times(highlight))
        .mix(sky, 1 - Math.exp(-nearest * nearest / 4000));
  }

  static Vec floorColor(Vec point) {
    boolean light = (Math.floor(point.x) + Math.floor(point.z)) % 2 == 0;
    return light ? new Vec(0.75, 0.72, 0.68) : new Vec(0.06, 0.07, 0.1);
  }

  boolean isShadowed(Vec point, Vec toSun) {
    for (Sphere sphere : scene) {
      if (sphere.distance(point, toSun) < Double.POSITIVE_INFINITY) {
        return true;
      }
    }
    return false;
  }

  void renderRow(int y) {
    Random random = new Random(y);
    for (int x = 0; x < width; x++) {
      Vec sum = new Vec(0, 0, 0);
      for (int sample = 0; sample < SAMPLES; sample++) {
        double right = (x + random.nextFloat() - width / 2.0) / width;
        double up = (height * 0.25 - y - random.nextFloat()) / width;
        sum = sum.plus(trace(EYE, new Vec(right, up, 0.95).unit(), 0, random));
      }
      pixels[y * width + x] = channel(sum.x) << 16 | channel(sum.y) << 8 | channel(sum.z);
    }
  }

  static int channel(double sum) {
    return (int) (255 * Math.sqrt(Math.min(1, sum / SAMPLES)));
  }

  /** Renders an image, and records in {@code rows} which process rendered which rows. */
  public static int[] render(int width, int height, int threadCount, Map<Long, List<String>> rows)
      throws InterruptedException {
    Render image = new Render(width, height);
    Thread[] threads = new Thread[threadCount];
    for (int i = 0; i < threadCount; i++) {
      threads[i] = new Thread(() -> image.renderBands(rows));
      threads[i].start();
    }
    for (Thread thread : threads) {
      thread.join();
    }
    return image.pixels;
  }

  void renderBands(Map<Long, List<String>> rows) {
    for (int first; (first = nextRow.getAndAdd(BAND_ROWS)) < height; ) {
      int end = Math.min(first + BAND_ROWS, height);
      synchronized (rows) {
        rows.computeIfAbsent(ProcessHandle.current().pid(), pid -> new ArrayList<>())
            .add(first + "-" + (end - 1));
      }
      for (int y = first; y < end; y++) {
        renderRow(y);
      }
    }
  }

  public static void main(String[] args) throws InterruptedException, IOException {
    if (args.length == 0) {
      System.err.println("usage: Render IMAGE.png [THREADS]");
      System.exit(2);
    }
    System.setProperty("java.awt.headless", "true");
    Map<Long, List<String>> rows = new TreeMap<>();
    int[] pixels = render(WIDTH, HEIGHT, args.length > 1 ? Integer.parseInt(args[1]) : 6, rows);
    rows.forEach(
        (pid, bands) ->
            System.out.println("process " + pid + " rendered rows " + String.join(" ", bands)));
    BufferedImage image = new BufferedImage(WIDTH, HEIGHT, BufferedImage.TYPE_INT_RGB);
    image.setRGB(0, 0, WIDTH, HEIGHT, pixels, 0, WIDTH);
    ImageIO.write(image, "png", new File(args[0]));
    System.out.println("wrote " + args[0]);
  }
}
