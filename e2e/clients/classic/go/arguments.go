package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"time"
)

// arguments are the options of one command line. See ../../README.md.
type arguments struct {
	command         string
	endpoints       string
	topic           string
	group           string
	name            string
	startTimeout    time.Duration
	requestTimeout  time.Duration
	accessEndpoints string
	accessKey       string
	secretKey       string
	names           []string

	history  string
	progress time.Duration
	count    int
	inFlight int

	rate float64
	size int
	kind string

	push          bool
	untilIdle     time.Duration
	idleAfter     string
	filter        string
	sql           bool
	wants         string
	order         string
	maxAttempts   int
	giveBack      time.Duration
	giveBackTimes int
	sendUntil     string
	broadcast     bool
}

// parts parses several command lines with + between them. They run at the same time.
func parts(words []string) ([]*arguments, error) {
	lines := [][]string{nil}
	for _, word := range words {
		if word == "+" {
			lines = append(lines, nil)
		} else {
			lines[len(lines)-1] = append(lines[len(lines)-1], word)
		}
	}
	var parsed []*arguments
	for _, line := range lines {
		one, err := parse(line)
		if err != nil {
			return nil, err
		}
		parsed = append(parsed, one)
	}
	return parsed, nil
}

// parse accepts options before and after the command.
func parse(words []string) (*arguments, error) {
	parsed := &arguments{}
	options := parsed.options()
	// Names and options can be in any order.
	for first := true; first || options.NArg() > 0; first = false {
		if !first {
			if parsed.command == "" {
				parsed.command = options.Arg(0)
			} else {
				parsed.names = append(parsed.names, options.Arg(0))
			}
			words = options.Args()[1:]
		}
		if err := options.Parse(words); err != nil {
			return nil, err
		}
	}
	return parsed, parsed.check()
}

func (a *arguments) options() *flag.FlagSet {
	options := flag.NewFlagSet("clients/run classic-go", flag.ContinueOnError)
	options.SetOutput(io.Discard)
	seconds := func(to *time.Duration, name string, otherwise float64) {
		*to = time.Duration(otherwise * float64(time.Second))
		options.Func(name, "seconds", func(text string) error {
			parsed, err := time.ParseDuration(text + "s")
			*to = parsed
			return err
		})
	}
	options.StringVar(&a.endpoints, "endpoints", "", "host:port")
	options.StringVar(&a.topic, "topic", "", "for scenarios the begin of the names of topics and groups")
	options.StringVar(&a.group, "group", "", "consumer group")
	options.StringVar(&a.name, "name", "", "of this client in histories; must be unique")
	seconds(&a.startTimeout, "start-timeout", 30)
	seconds(&a.requestTimeout, "request-timeout", 0)
	options.StringVar(&a.accessEndpoints, "access-endpoints", "", "of a broker with access control")
	options.StringVar(&a.accessKey, "access-key", "", "")
	options.StringVar(&a.secretKey, "secret-key", "", "")
	options.StringVar(&a.history, "history", "", "file")
	seconds(&a.progress, "progress", 1)
	options.IntVar(&a.count, "count", 0, "")
	options.IntVar(&a.inFlight, "in-flight", 8, "")
	options.Float64Var(&a.rate, "rate", 0, "messages per second")
	options.IntVar(&a.size, "size", 256, "bytes of a body")
	options.StringVar(&a.kind, "type", "normal", "")
	options.Func("kind", "simple or push", func(text string) error {
		a.push = text == "push"
		if !a.push && text != "simple" {
			return errors.New("there are simple and push")
		}
		return nil
	})
	seconds(&a.untilIdle, "until-idle", 0)
	options.StringVar(&a.idleAfter, "idle-after", "", "file")
	options.StringVar(&a.filter, "filter", "*", "expression")
	options.BoolVar(&a.sql, "sql", false, "")
	options.StringVar(&a.wants, "wants", "", "tags")
	options.StringVar(&a.order, "order", "", "of the consumer group")
	options.IntVar(&a.maxAttempts, "max-attempts", 0, "of the consumer group")
	seconds(&a.giveBack, "give-back", 0)
	options.IntVar(&a.giveBackTimes, "give-back-times", 1, "")
	options.StringVar(&a.sendUntil, "send-until", "", "file")
	options.BoolVar(&a.broadcast, "broadcast", false, "")
	return options
}

func (a *arguments) check() error {
	if a.endpoints == "" || a.topic == "" {
		return errors.New("--endpoints and --topic are needed")
	}
	switch a.command {
	case "scenario":
		if len(a.names) == 0 {
			return errors.New("scenario takes names")
		}
		return nil
	case "produce", "consume":
		if a.history == "" || len(a.names) > 0 {
			return fmt.Errorf("%s needs --history and takes no names", a.command)
		}
		if a.command == "consume" && a.group == "" {
			return errors.New("consume needs --group")
		}
		return nil
	default:
		return errors.New("there is to be one command of produce, consume, scenario")
	}
}
