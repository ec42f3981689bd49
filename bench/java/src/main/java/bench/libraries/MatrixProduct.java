package bench.libraries;

import java.util.Random;
import org.ejml.concurrency.EjmlConcurrency;
import org.ejml.data.DMatrixRMaj;
import org.ejml.dense.row.CommonOps_DDRM;
import org.ejml.dense.row.CommonOps_MT_DDRM;
import org.ejml.dense.row.RandomMatrices_DDRM;

/** EJML multiplies two matrices with its own pool of threads. */
public final class MatrixProduct extends Workload {
  private static final int SIZE = 1000;

  private final DMatrixRMaj left = RandomMatrices_DDRM.rectangle(SIZE, SIZE, new Random(1));
  private final DMatrixRMaj right = RandomMatrices_DDRM.rectangle(SIZE, SIZE, new Random(2));
  private final DMatrixRMaj product = new DMatrixRMaj(SIZE, SIZE);

  public MatrixProduct() {
    EjmlConcurrency.setMaxThreads(THREADS);
  }

  @Override
  public long round() {
    CommonOps_MT_DDRM.mult(left, right, product);
    // The product has no callback, so another loop shows where the pool's threads are.
    EjmlConcurrency.loopFor(0, 64, index -> recordProcess());
    return Double.doubleToLongBits(CommonOps_DDRM.elementSum(product));
  }
}
