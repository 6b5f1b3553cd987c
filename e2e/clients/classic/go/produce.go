// Sends numbered messages in several sessions, and writes the history.

package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/apache/rocketmq-client-go/v2/primitive"
)

const (
	delayLevel = 2
	levelDelay = 5 * time.Second
	// large is the size of every seventh body. The library compresses it.
	large = 10 * 1024
)

type sending struct {
	arguments *arguments
	history   *history
	progress  *progress
	queues    selector
	send      func(*primitive.Message) (*primitive.SendResult, error)
	next      atomic.Int64
	// hasLostItsRight is set by the first refusal. Until then, an earlier request of a refused send may have been stored.
	hasLostItsRight atomic.Bool
}

func produce(stop context.Context, a *arguments) error {
	history, err := newHistory(a, "producer")
	if err != nil {
		return err
	}
	if err := history.start(fields{"topic": a.topic, "protocol": "classic"}); err != nil {
		return err
	}
	s := &sending{arguments: a, history: history}
	s.progress = newProgress(a.progress, history.client, "sent", "acknowledged", "unknown", "failed", "asked", "finished")
	if err := s.start(connection{a.endpoints, a.accessKey, a.secretKey}); err != nil {
		return err
	}
	// After a pause, a ticker does not catch up, which would only prolong an overload.
	turns := time.Tick(time.Duration(float64(time.Second) / cmp.Or(a.rate, 2)))
	allAtOnce(numbered("", a.inFlight), func(name string) bool { return s.session(stop, name, turns) })
	s.progress.add("finished", 1)
	// The broker may still ask about transactions.
	<-stop.Done()
	history.end("signal", s.progress.all())
	s.progress.finish()
	return nil
}

func (s *sending) start(c connection) error {
	if s.arguments.kind != "transaction" {
		sender, err := c.sender(s.history.client, &s.queues)
		s.send = func(message *primitive.Message) (*primitive.SendResult, error) {
			return sender.SendSync(context.Background(), message)
		}
		return err
	}
	sender, err := c.transactional(s.history.client, &s.queues, s.decide)
	s.send = func(message *primitive.Message) (*primitive.SendResult, error) {
		result, err := sender.SendMessageInTransaction(context.Background(), message)
		if err != nil {
			return nil, err
		}
		return result.SendResult, nil
	}
	return err
}

func (s *sending) session(stop context.Context, session string, turns <-chan time.Time) bool {
	for {
		<-turns
		if stop.Err() != nil || exists(s.arguments.sendUntil) {
			return true
		}
		s.sendOne(session, int(s.next.Add(1)-1))
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func (s *sending) sendOne(session string, number int) {
	message, details := s.message(session, number)
	hadNoRight := s.hasLostItsRight.Load()
	call := s.history.invoke("send", details)
	s.progress.add("sent", 1)
	result, err := stored(s.send(message))
	end := fields{"tries": s.queues.takeTries(message)}
	outcome, counted := "ok", "acknowledged"
	if err != nil {
		end["error"] = err.Error()
		outcome, counted = "unknown", "unknown"
		if refused, _ := problem(err); refused && hadNoRight {
			outcome, counted = "fail", "failed"
		} else if refused {
			s.hasLostItsRight.Store(true)
		}
	} else {
		end["message_id"] = result.MsgID
		if s.arguments.kind == "normal" || s.arguments.kind == "fifo" {
			end["offset"] = result.QueueOffset
		}
	}
	s.history.complete("send", call, outcome, end)
	s.progress.add(counted, 1)
}

// message also returns the fields for the history.
func (s *sending) message(session string, number int) (*primitive.Message, fields) {
	id := fmt.Sprintf("%s-%d", s.history.client, number)
	size := s.arguments.size
	if number%7 == 0 {
		size = large
	}
	message := primitive.NewMessage(s.arguments.topic, []byte(id+"\n"+strings.Repeat(id, size/len(id))))
	if number%2 == 0 {
		message.WithTag("even")
	}
	message.WithProperty("quarter", strconv.Itoa(number%4))
	details := fields{"session": session, "id": id, "checksum": checksum(message.Body), "tag": message.GetTags()}
	switch s.arguments.kind {
	case "fifo":
		message.WithShardingKey(session)
		details["message_group"] = session
	case "delay":
		message.WithDelayTimeLevel(delayLevel)
		details["deliver_at"] = time.Now().Add(levelDelay).UnixMilli()
	case "transaction":
		details["transaction"] = true
	}
	return message, details
}

// decide rolls back every fourth message. Of the others, every third waits for the transaction check.
func (s *sending) decide(body string, asked bool) primitive.LocalTransactionState {
	id, number := identify(body)
	verdict, state := "commit", primitive.CommitMessageState
	if number%4 == 0 {
		verdict, state = "rollback", primitive.RollbackMessageState
	} else if number%3 == 0 && !asked {
		return primitive.UnknowState
	}
	call := s.history.invoke("decide", fields{"id": id, "verdict": verdict})
	if call == 0 {
		return primitive.UnknowState
	}
	s.history.complete("decide", call, "unknown", fields{"error": "a decision gets no answer"})
	if asked {
		s.progress.add("asked", 1)
	}
	return state
}

// identify returns the id in a body, and the number in the id. The checker reports bodies without them.
func identify(body string) (string, int) {
	id, _, _ := strings.Cut(body, "\n")
	number, _ := strconv.Atoi(id[strings.LastIndex(id, "-")+1:])
	return id, number
}
