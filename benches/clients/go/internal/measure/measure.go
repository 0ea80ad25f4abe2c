// Package measure compares two implementations of a work by the CPU time of this process.
package measure

import (
	"fmt"
	"log"
	"os"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"time"
)

// Arguments returns the two addresses and the number of rounds from the command line.
func Arguments(usage string) (ours, baseline string, rounds int) {
	if len(os.Args) == 4 {
		rounds, _ = strconv.Atoi(os.Args[3])
	}
	if rounds < 1 {
		log.Fatalf("usage: %s %s", os.Args[0], usage)
	}
	return os.Args[1], os.Args[2], rounds
}

// Cost is the time per call, in microseconds.
type Cost struct{ CPU, Elapsed float64 }

// Compare runs both functions in alternating rounds after a warm-up, and returns their median costs. One run of a function
// makes this many calls.
func Compare(rounds, calls int, runOurs, runBaseline func()) (ours, baseline Cost) {
	runs := [2]func(){runOurs, runBaseline}
	runOurs()
	runBaseline()

	var cpu, elapsed [2][]float64
	for round := range rounds {
		for _, side := range []int{round % 2, 1 - round%2} {
			runtime.GC()
			cpuBefore, start := cpuTime(), time.Now()
			runs[side]()
			elapsed[side] = append(elapsed[side], time.Since(start).Seconds()*1e6/float64(calls))
			cpu[side] = append(cpu[side], (cpuTime()-cpuBefore).Seconds()*1e6/float64(calls))
		}
	}
	return Cost{median(cpu[0]), median(elapsed[0])}, Cost{median(cpu[1]), median(elapsed[1])}
}

// Report prints one line of the result.
func Report(library, work string, ours, baseline float64) {
	fmt.Printf("%s\t%s\t%.1f\t%.1f\n", library, work, ours, baseline)
}

// cpuTime returns the user and system time of all threads.
func cpuTime() time.Duration {
	var usage syscall.Rusage
	Check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func median(samples []float64) float64 {
	slices.Sort(samples)
	return (samples[(len(samples)-1)/2] + samples[len(samples)/2]) / 2
}

// Check ends the program after an error.
func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Must returns value, or ends the program after an error.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}
