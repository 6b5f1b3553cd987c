// A test client on the official Go library for the classic protocol. It shares the command line, the history and the
// counts with the program in ../../go.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

func main() {
	lines, err := parts(os.Args[1:])
	if err == nil {
		rlog.SetLogLevel("warn")
		err = rlog.SetOutputPath(filepath.Join(os.Getenv("HOME"), fmt.Sprintf("classic-go-%d.log", os.Getpid())))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "clients/run classic-go:", err)
		os.Exit(2)
	}
	// The library panics after the timeout of an asynchronous send, and at a second reply to one request.
	primitive.PanicHandler = func(problem any) { fmt.Fprintln(os.Stderr, "classic-go: the library panicked:", problem) }
	if !allAtOnce(lines, run) {
		os.Exit(1)
	}
}

// allAtOnce does the work for each item in its own goroutine. It returns whether it went well for all.
func allAtOnce[T any](items []T, work func(T) bool) bool {
	var all sync.WaitGroup
	var failed atomic.Bool
	for _, item := range items {
		all.Go(func() {
			if !work(item) {
				failed.Store(true)
			}
		})
	}
	all.Wait()
	return !failed.Load()
}

func run(line *arguments) bool {
	if line.command == "scenario" {
		go watchFreezes()
		return allAtOnce(line.names, func(name string) bool { return play(line, name) })
	}
	stop, end := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer end()
	command := consume
	if line.command == "produce" {
		command = produce
	}
	err := command(stop, line)
	if err != nil {
		fmt.Fprintf(os.Stderr, "classic-go: %s %s failed: %v\n", line.command, line.name, err)
	}
	return err == nil
}
