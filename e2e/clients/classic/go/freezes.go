// Scenarios must survive timeouts, because no setting hides a frozen machine: the library's timeouts of 3 s are
// fixed, and the broker gives up on a classic request after 2.6 s. Such a request may or may not have had its effect.

package main

import (
	"fmt"
	"os"
	"slices"
	"sync"
	"time"
)

// shortestTimeout is the time after which a request may have timed out.
const shortestTimeout = 2 * time.Second

var freezes struct {
	sync.Mutex
	lastLook time.Time
	count    int
}

func watchFreezes() {
	for {
		countFreezes()
		time.Sleep(100 * time.Millisecond)
	}
}

// countFreezes returns how often the process has stood still. It reads the clock itself, because the caller may wake up
// before watchFreezes.
func countFreezes() int {
	freezes.Lock()
	defer freezes.Unlock()
	now := time.Now()
	if gap := now.Sub(freezes.lastLook); gap >= shortestTimeout && !freezes.lastLook.IsZero() {
		freezes.count++
		fmt.Fprintf(os.Stderr, "clients/run: the process stood still for %d ms\n", gap.Milliseconds())
	}
	freezes.lastLook = now
	return freezes.count
}

// isDisturbed tells whether a request may have timed out. Only then may a message come more often than it was sent.
func (s *stage) isDisturbed() bool {
	return countFreezes() > 0 || s.hasRepeated.Load()
}

// call makes a request, and repeats it as long as it fails so late that a timeout may be the cause.
func call[T any](s *stage, request func() (T, error)) (T, error) {
	for isRepeat := false; ; isRepeat = true {
		began := time.Now()
		result, err := request()
		if err == nil && isRepeat {
			s.hasRepeated.Store(true)
		}
		if err == nil || time.Since(began) < shortestTimeout || time.Now().After(s.deadline) {
			return result, err
		}
	}
}

// withoutRepeats leaves out what a disturbed scenario has seen more often than expected. It keeps everything else.
func withoutRepeats[T comparable](s *stage, expected, seen []T) (kept []T) {
	if !s.isDisturbed() {
		return seen
	}
	open := slices.Clone(expected)
	for _, item := range seen {
		if at := slices.Index(open, item); at >= 0 {
			open = slices.Delete(open, at, at+1)
		} else if slices.Contains(expected, item) {
			continue
		}
		kept = append(kept, item)
	}
	return kept
}
