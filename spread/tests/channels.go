// Go's runtime needs no libc. It parses the vDSO itself, and preempts its threads with signals.
package main

import (
	"fmt"
	"runtime"
	"time"
)

const producers, rounds = 4, 20

func produce(blocks chan<- []int) {
	for round := 0; round < rounds; round++ {
		block := make([]int, 2000)
		block[len(block)-1] = round
		blocks <- block
		time.Sleep(time.Millisecond)
	}
}

func main() {
	blocks := make(chan []int)
	for i := 0; i < producers; i++ {
		go produce(blocks)
	}
	total := 0
	for i := 0; i < producers*rounds; i++ {
		block := <-blocks
		total += block[len(block)-1]
		if i%rounds == 0 {
			runtime.GC()
		}
	}
	fmt.Println(total)
}
