package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"time"
)

// Each scenario has its own topic and consumer group, both named PREFIX-SCENARIO. It gives up after limit. If it hangs
// in the library, it is abandoned a little later.
const (
	limit = 120 * time.Second
	hung  = 10 * time.Second
)

// facts are figures for the result.
type facts map[string]any

type scene func(*stage) (facts, error)

var scenes = map[string]scene{
	"normal":           normal,
	"async":            asynchronous,
	"one-way":          oneWay,
	"priority":         priority,
	"delay":            delay,
	"recall":           recall,
	"commit":           commit,
	"rollback":         rollback,
	"check-back":       checkBack,
	"tag":              tag,
	"sql":              sql,
	"push":             push,
	"simple":           simple,
	"fifo":             fifo,
	"fifo-dead-letter": fifoDeadLetter,
	"dead-letter":      deadLetter,
	"access":           access,
}

// unsupported is the reason why the library cannot run a scenario.
type unsupported string

func (reason unsupported) Error() string {
	return string(reason)
}

// runScenarios runs scenarios one after the other and prints a JSON line for each. It returns whether none failed.
func runScenarios(parsed *arguments) bool {
	if parsed.requestTimeout > 0 {
		setDialTimeout(parsed.requestTimeout)
	}
	passed := true
	for _, name := range parsed.names {
		began := time.Now()
		details := inTime(parsed, name)
		details["scenario"] = name
		details["seconds"] = math.Round(time.Since(began).Seconds()*100) / 100
		line, err := json.Marshal(details)
		if err != nil {
			panic(err)
		}
		fmt.Fprintln(os.Stdout, string(line))
		passed = passed && details["outcome"] != "failed"
	}
	return passed
}

func inTime(parsed *arguments, name string) facts {
	ended := make(chan facts, 1)
	go func() { ended <- play(parsed, name) }()
	select {
	case details := <-ended:
		return details
	case <-time.After(limit + hung):
		return facts{"outcome": "failed", "reason": fmt.Sprintf("hangs in the library after %v", limit+hung)}
	}
}

func play(parsed *arguments, name string) (details facts) {
	scene, known := scenes[name]
	if !known {
		return facts{"outcome": "failed", "reason": "this program does not know the scenario"}
	}
	stage := newStage(parsed, name)
	defer stage.close()
	defer func() {
		if problem := recover(); problem != nil {
			details = facts{"outcome": "failed", "reason": fmt.Sprint("panic: ", problem)}
		}
	}()
	details, err := scene(stage)
	var reason unsupported
	switch {
	case errors.As(err, &reason):
		return facts{"outcome": "unsupported", "reason": reason.Error()}
	case err != nil:
		return facts{"outcome": "failed", "reason": err.Error()}
	case details == nil:
		details = facts{}
	}
	details["outcome"] = "ok"
	return details
}
