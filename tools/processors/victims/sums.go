// Computes the same in several goroutines, before and after each of two moves.
package main

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"runtime"
)

func main() {
	for hop := 0; hop < 3; hop++ {
		if hop > 0 {
			fmt.Println("waits")
			fmt.Scanln()
		}
		sums := make(chan [32]byte)
		for n := 0; n < 2; n++ {
			go func() { sums <- sha256.Sum256(bytes.Repeat([]byte("omview"), 500000)) }()
		}
		runtime.GC()
		fmt.Printf("%.8x %.8x\n", <-sums, <-sums)
	}
}
