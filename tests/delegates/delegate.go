// The delegate in Go; see README.md.
package main

import (
	"bufio"
	"errors"
	"fmt"
	"hash/adler32"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"
)

func mapFile(isWritable bool, offset, length uint64, path string) ([]byte, error) {
	flags, protection := os.O_RDONLY, syscall.PROT_READ
	if isWritable {
		flags, protection = os.O_RDWR, syscall.PROT_READ|syscall.PROT_WRITE
	}
	file, err := os.OpenFile(path, flags, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return syscall.Mmap(int(file.Fd()), int64(offset), int(length), protection, syscall.MAP_SHARED)
}

func load(at unsafe.Pointer, width uint64) uint64 {
	switch width {
	case 1:
		return uint64(*(*uint8)(at))
	case 2:
		return uint64(*(*uint16)(at))
	case 4:
		return uint64(*(*uint32)(at))
	}
	return *(*uint64)(at)
}

func store(at unsafe.Pointer, width, value uint64) {
	switch width {
	case 1:
		*(*uint8)(at) = uint8(value)
	case 2:
		*(*uint16)(at) = uint16(value)
	case 4:
		*(*uint32)(at) = uint32(value)
	default:
		*(*uint64)(at) = value
	}
}

func modify(command string, word *uint32, value, expected uint32) uint32 {
	switch command {
	case "swap":
		return atomic.SwapUint32(word, value)
	case "add":
		return atomic.AddUint32(word, value) - value
	}
	// Go's compare-and-swap does not return the old value.
	for !atomic.CompareAndSwapUint32(word, expected, value) {
		if old := atomic.LoadUint32(word); old != expected {
			return old
		}
	}
	return expected
}

func runThreads(count, rounds uint64, path string) {
	var group sync.WaitGroup
	for ; count > 0; count-- {
		group.Add(1)
		go func() {
			defer group.Done()
			for round := uint64(0); round < rounds; round++ {
				memory, err := mapFile(true, 0, 4096, path)
				if err != nil {
					panic(err)
				}
				atomic.AddUint32((*uint32)(unsafe.Pointer(&memory[0])), 1)
				if err := syscall.Munmap(memory); err != nil {
					panic(err)
				}
			}
		}()
	}
	group.Wait()
}

func runChild(arguments []string) (uint64, error) {
	child := exec.Command(arguments[0], arguments[1:]...)
	child.Stdin, child.Stdout, child.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err := child.Run(); child.ProcessState == nil {
		return 0, err
	}
	return uint64(child.ProcessState.Sys().(syscall.WaitStatus)), nil
}

func runCommand(words []string) (uint64, error) {
	var numbers [5]uint64
	for at := 1; at < len(words) && at < len(numbers); at++ {
		numbers[at], _ = strconv.ParseUint(words[at], 10, 64)
	}
	pointer := func() unsafe.Pointer { return unsafe.Pointer(uintptr(numbers[1])) }
	bytes := func() []byte { return unsafe.Slice((*byte)(pointer()), numbers[2]) }
	switch words[0] {
	case "pid":
		return uint64(os.Getpid()), nil
	case "map":
		memory, err := mapFile(numbers[1] == 1, numbers[2], numbers[3], words[4])
		if err != nil {
			return 0, err
		}
		return uint64(uintptr(unsafe.Pointer(&memory[0]))), nil
	case "unmap":
		return 0, syscall.Munmap(bytes())
	case "sync":
		_, _, errno := syscall.Syscall(syscall.SYS_MSYNC, uintptr(numbers[1]), uintptr(numbers[2]), syscall.MS_SYNC)
		if errno != 0 {
			return 0, errno
		}
	case "protect":
		return 0, syscall.Mprotect(bytes(), int(numbers[3]))
	case "load":
		return load(pointer(), numbers[2]), nil
	case "store":
		store(pointer(), numbers[2], numbers[3])
	case "swap", "add", "cas":
		if numbers[2] != 4 {
			return 0, syscall.EINVAL
		}
		return uint64(modify(words[0], (*uint32)(pointer()), uint32(numbers[3]), uint32(numbers[4]))), nil
	case "fill":
		memory := bytes()
		for at := range memory {
			memory[at] = byte(numbers[3])
		}
	case "hash":
		return uint64(adler32.Checksum(bytes())), nil
	case "threads":
		runThreads(numbers[1], numbers[2], words[4])
	case "run":
		fmt.Println(0)
		return runChild(words[1:])
	case "exec":
		fmt.Println(0)
		return 0, syscall.Exec(words[1], words[1:], os.Environ())
	case "exit":
		os.Exit(int(numbers[1]))
	default:
		return 0, syscall.EINVAL
	}
	return 0, nil
}

func main() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		value, err := runCommand(strings.Fields(lines.Text()))
		var errno syscall.Errno
		if err == nil {
			fmt.Println(value)
		} else if errors.As(err, &errno) {
			fmt.Println("error", int(errno))
		} else {
			panic(err)
		}
	}
}
