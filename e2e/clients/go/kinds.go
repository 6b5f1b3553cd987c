package main

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
)

// kind of messages that a producer sends.
type kind interface {
	// prepare changes the message to this kind. It returns the additional fields for the history.
	prepare(message *rmq.Message, session string, number int) (fields, error)
	// send also returns what must be done after the acknowledgement, or nil.
	send(ctx context.Context, message *rmq.Message, number int) ([]*rmq.SendReceipt, func(), error)
	// hasPlace returns whether an acknowledged message has an offset in a queue.
	hasPlace() bool
}

// checker answers transaction checks.
type checker interface {
	check(*rmq.MessageView) rmq.TransactionResolution
}

// plain is a normal message. The other kinds are based on it.
type plain struct {
	arguments *arguments
	history   *history
	progress  *progress
	producer  rmq.Producer
}

func kindOf(base *plain) (kind, error) {
	switch name := base.arguments.kind; name {
	case "normal":
		return base, nil
	case "fifo":
		return &inGroups{base}, nil
	case "delay":
		return &delayed{base}, nil
	case "recall":
		return &recalled{delayed{base}}, nil
	case "transaction":
		return &transactional{base}, nil
	case "priority":
		return &prioritized{base}, nil
	default:
		return nil, fmt.Errorf("there is no --type %s", name)
	}
}

// idIn returns the id in a body from one of our producers, or an empty text.
func idIn(body []byte) string {
	head, _, found := bytes.Cut(body[:min(len(body), 256)], []byte("\n"))
	if !found {
		return ""
	}
	return string(head)
}

// numberIn returns the number in an id, or -1.
func numberIn(id string) int {
	number, err := strconv.Atoi(id[strings.LastIndex(id, "-")+1:])
	if err != nil {
		return -1
	}
	return number
}

func (k *plain) prepare(*rmq.Message, string, int) (fields, error) {
	return nil, nil
}

func (k *plain) send(ctx context.Context, message *rmq.Message, _ int) ([]*rmq.SendReceipt, func(), error) {
	receipts, err := k.producer.Send(ctx, message)
	return receipts, nil, err
}

func (k *plain) hasPlace() bool {
	return true
}

// inGroups sends FIFO messages. Each session is a message group.
type inGroups struct{ *plain }

func (k *inGroups) prepare(message *rmq.Message, session string, _ int) (fields, error) {
	message.SetMessageGroup(session)
	return fields{"message_group": session}, nil
}

type prioritized struct{ *plain }

func (k *prioritized) prepare(message *rmq.Message, _ string, number int) (fields, error) {
	priority := int32(number % 10)
	return fields{"priority": priority}, message.SetPriority(priority)
}

type delayed struct{ *plain }

// prepare uses whole seconds, because some libraries support nothing finer.
func (k *delayed) prepare(message *rmq.Message, _ string, _ int) (fields, error) {
	due := time.Unix(time.Now().Unix()+1+int64(k.arguments.delay), 0)
	message.SetDelayTimestamp(due)
	return fields{"deliver_at": due.UnixMilli()}, nil
}

func (k *delayed) hasPlace() bool {
	return false
}

// recalled recalls every third message at once.
type recalled struct{ delayed }

func (k *recalled) send(ctx context.Context, message *rmq.Message, number int) ([]*rmq.SendReceipt, func(), error) {
	receipts, err := k.producer.Send(ctx, message)
	if err != nil || number%3 != 0 {
		return receipts, nil, err
	}
	return receipts, func() {
		k.history.recordOperation("recall", fields{"id": idIn(message.Body)}, func() error {
			_, err := k.producer.Recall(context.Background(), message.Topic, receipts[0].RecallHandle)
			return err
		})
	}, nil
}

// transactional rolls back every fourth message. Of the others, every third waits for the transaction check.
type transactional struct{ *plain }

func (k *transactional) check(message *rmq.MessageView) rmq.TransactionResolution {
	id := idIn(message.GetBody())
	verdict := verdictOf(numberIn(id))
	call := k.history.invoke("decide", fields{"id": id, "verdict": verdict})
	if call == 0 {
		return rmq.UNKNOWN
	}
	k.history.complete("decide", call, "unknown", fields{"error": "the library answers the broker's question"})
	k.progress.add("asked", 1)
	if verdict == "commit" {
		return rmq.COMMIT
	}
	return rmq.ROLLBACK
}

func verdictOf(number int) string {
	if number%4 == 0 {
		return "rollback"
	}
	return "commit"
}

func (k *transactional) prepare(*rmq.Message, string, int) (fields, error) {
	return fields{"transaction": true}, nil
}

func (k *transactional) send(ctx context.Context, message *rmq.Message, number int) ([]*rmq.SendReceipt, func(), error) {
	transaction := k.producer.BeginTransaction()
	receipts, err := k.producer.SendWithTransaction(ctx, message, transaction)
	verdict := verdictOf(number)
	if err != nil || verdict == "commit" && number%3 == 0 {
		return receipts, nil, err
	}
	end := transaction.RollBack
	if verdict == "commit" {
		end = transaction.Commit
	}
	return receipts, func() {
		k.history.recordOperation("decide", fields{"id": idIn(message.Body), "verdict": verdict}, end)
	}, nil
}

func (k *transactional) hasPlace() bool {
	return false
}
