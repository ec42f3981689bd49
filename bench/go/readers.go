// Measures two Go processes on different nodes that only read a read-write mapping under scifs exec, and the
// same two on tmpfs, in alternating rounds.
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"sort"
	"syscall"
	"time"
	"unsafe"
)

const roundTime = 500 * time.Millisecond

var (
	scifs    = flag.String("scifs", "scifs", "the scifs binary, next to its preload library")
	mib      = flag.Int("mib", 256, "the size of the file in MiB")
	rounds   = flag.Int("rounds", 5, "the number of rounds, of which the median counts")
	asJSON   = flag.Bool("json", false, "print JSON")
	readFile = flag.String("read", "", "run as a reader of this file")
)

// must panics on an error, so that the deferred calls stop the cluster.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func words(bytes []byte) []uint64 {
	return unsafe.Slice((*uint64)(unsafe.Pointer(&bytes[0])), len(bytes)/8)
}

// read sums the file for one round after each line on standard input, and prints the rate in MiB/s.
func read(path string) {
	file := must(os.OpenFile(path, os.O_RDWR, 0))
	size := int(must(file.Stat()).Size())
	memory := words(must(syscall.Mmap(int(file.Fd()), 0, size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)))
	count := uint64(len(memory))
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		passes := 0
		start := time.Now()
		for ; time.Since(start) < roundTime; passes++ {
			var sum uint64
			for _, word := range memory {
				sum += word
			}
			if sum != count*(count-1)/2 {
				panic("the file has the wrong contents")
			}
		}
		fmt.Println(float64(passes) * float64(size>>20) / time.Since(start).Seconds())
	}
}

type reader struct {
	process *exec.Cmd
	input   io.WriteCloser
	output  io.Reader
}

func startReader(prefix []string, path string) reader {
	arguments := append(prefix, must(os.Executable()), "--read", path)
	process := exec.Command(arguments[0], arguments[1:]...)
	process.Stderr = os.Stderr
	started := reader{process, must(process.StdinPipe()), must(process.StdoutPipe())}
	return must(started, process.Start())
}

func (r reader) stop() {
	r.input.Close()
	r.process.Wait()
}

// measure runs one round in all readers at once, and returns their mean rate.
func measure(readers []reader) float64 {
	for _, r := range readers {
		must(fmt.Fprintln(r.input))
	}
	var total float64
	for _, r := range readers {
		var rate float64
		must(fmt.Fscanln(r.output, &rate))
		total += rate
	}
	return total / float64(len(readers))
}

func median(values []float64) float64 {
	sort.Float64s(values)
	return values[len(values)/2]
}

func runScifs(arguments ...string) {
	if output, err := exec.Command(*scifs, arguments...).CombinedOutput(); err != nil {
		panic(fmt.Sprintf("scifs %v: %v\n%s", arguments, err, output))
	}
}

// compare returns the rate of each reader on SciFS and on tmpfs.
func compare() (float64, float64) {
	contents := make([]byte, *mib<<20)
	for index := range words(contents) {
		words(contents)[index] = uint64(index)
	}
	dir := must(os.MkdirTemp("/dev/shm", "scifs-go-"))
	defer os.RemoveAll(dir)
	os.Setenv("SCIFS_RUNTIME_DIR", filepath.Join(dir, "run"))
	cluster := filepath.Join(dir, "dsm")
	runScifs("dev", "up", "--nodes", "2", cluster, "-o", fmt.Sprintf("memory=%dM", *mib*3/2+64))
	defer runScifs("dev", "down", cluster)

	local := filepath.Join(dir, "file")
	shared := []string{filepath.Join(cluster, "n1/file"), filepath.Join(cluster, "n2/file")}
	for _, path := range []string{local, shared[0]} {
		must(0, os.WriteFile(path, contents, 0o600))
	}
	var subjects, baselines []reader
	for _, path := range shared {
		subject, baseline := startReader([]string{*scifs, "exec", "--"}, path), startReader(nil, local)
		defer subject.stop()
		defer baseline.stop()
		subjects, baselines = append(subjects, subject), append(baselines, baseline)
	}
	var subjectRates, baselineRates []float64
	for round := 0; round <= *rounds; round++ {
		subjectRates = append(subjectRates, measure(subjects))
		baselineRates = append(baselineRates, measure(baselines))
	}
	// The first round brings the pages in.
	return median(subjectRates[1:]), median(baselineRates[1:])
}

func main() {
	flag.Parse()
	if *readFile != "" {
		read(*readFile)
		return
	}
	if *mib < 1 || *rounds < 1 {
		fmt.Fprintln(os.Stderr, "--mib and --rounds must be at least 1")
		os.Exit(2)
	}
	const name = "two Go readers under scifs exec, warm"
	subject, baseline := compare()
	ratio := subject / baseline
	if *asJSON {
		result := map[string]any{"name": name, "unit": "MiB/s", "scifs": subject, "floor": baseline, "ratio": ratio}
		must(0, json.NewEncoder(os.Stdout).Encode(result))
	} else {
		fmt.Printf("%s: %.0f MiB/s each, tmpfs %.0f MiB/s each: %.2fx\n", name, subject, baseline, ratio)
	}
}
