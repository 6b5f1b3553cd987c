package main

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// fields of a line in the history. Empty texts and nil mean unknown and are left out.
type fields map[string]any

// history writes one JSON object per line, before the caller continues. See ../../README.md. If the client is killed, only
// the last line can be incomplete.
type history struct {
	client string

	mutex sync.Mutex
	file  *os.File
	calls int64
	ended bool
}

func newHistory(a *arguments, role string) (*history, error) {
	file, err := os.Create(a.history)
	if err != nil {
		return nil, err
	}
	client := a.name
	if client == "" {
		random := make([]byte, 3)
		if _, err := rand.Read(random); err != nil {
			return nil, err
		}
		client = fmt.Sprintf("go-%s-%d-%x", role, os.Getpid(), random)
	}
	return &history{client: client, file: file}, nil
}

func checksum(body []byte) string {
	digest := sha256.Sum256(body)
	return hex.EncodeToString(digest[:])[:16]
}

func (h *history) start(details fields) error {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return err
	}
	h.write(h.line("start", fields{"boot": strings.TrimSpace(string(boot)), "language": "go"}, details))
	return nil
}

// invoke returns the number of the call, or 0 after the end of the history. Then the caller must not make the call.
func (h *history) invoke(op string, details fields) int64 {
	h.mutex.Lock()
	h.calls++
	call := h.calls
	h.mutex.Unlock()
	if !h.write(h.line("invoke", fields{"op": op, "call": call}, details)) {
		return 0
	}
	return call
}

func (h *history) complete(op string, call int64, outcome string, details fields) {
	h.write(h.line("complete", fields{"op": op, "call": call, "outcome": outcome}, details))
}

// message writes a message that a push consumer got.
func (h *history) message(details fields) {
	h.write(h.line("message", details))
}

func (h *history) end(reason string, counts fields) {
	h.write(h.line("end", fields{"reason": reason}, counts))
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.ended = true
}

func (h *history) line(event string, details ...fields) string {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		panic(err)
	}
	whole := fields{"event": event, "ts": now.Nano(), "wall": time.Now().UnixMilli(), "client": h.client}
	for _, some := range details {
		for name, value := range some {
			if value != nil && value != "" {
				whole[name] = value
			}
		}
	}
	line, err := json.Marshal(whole)
	if err != nil {
		panic(err)
	}
	return string(line)
}

// write returns false after the end of the history. Calls that end later are not recorded.
func (h *history) write(line string) bool {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	if h.ended {
		return false
	}
	if _, err := h.file.WriteString(line + "\n"); err != nil {
		panic(err)
	}
	return true
}
