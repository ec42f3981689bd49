package bench;

/**
 * A measurement, which a workload passes to {@link Main} as a line of output. The checksum must
 * equal the baseline's.
 */
record Result(String name, double nanos, long checksum, int processes) {
  void print() {
    System.out.println(name + "\t" + nanos + "\t" + checksum + "\t" + processes);
  }

  static Result parse(String line) {
    String[] fields = line.split("\t");
    return new Result(
        fields[0],
        Double.parseDouble(fields[1]),
        Long.parseLong(fields[2]),
        Integer.parseInt(fields[3]));
  }
}
