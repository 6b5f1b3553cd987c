// Scenarios about producers: the ways to send, delays, transactions and access control.

package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
)

// replyTimeout is also how long a request waits when its send has failed. The library does not report that.
const replyTimeout = 30 * time.Second

func normal(s *stage) {
	box := s.listen(nil)
	message := s.message("fields").WithTag("paid").WithKeys([]string{"first", "second"})
	message.Flag = -7
	message.WithProperty("city", "Zürich\t杭州")
	sent := s.send(message)
	seen := awaitStored(box, "fields", sent, 0)
	same("the fields", []any{s.name, "paid", message.GetKeys(), int32(-7), "Zürich\t杭州", int32(0)},
		[]any{seen.Topic, seen.GetTags(), seen.GetKeys(), seen.Flag, seen.GetProperty("city"), seen.ReconsumeTimes})
	same("the ids", []string{sent.MsgID, sent.OffsetMsgID}, []string{seen.MsgId, seen.OffsetMsgId})
	compressed, twice := strings.Repeat("0123456789", 1024), s.message("twice")
	s.send(s.message(compressed))
	s.send(twice)
	s.send(twice)
	first := s.send(s.message("batch0"), s.message("batch1"), s.message("batch2"))
	box.expectAll("fields", compressed, "twice", "twice", "batch0", "batch1", "batch2")
	for number, body := range numbered("batch", 3) {
		awaitStored(box, body, first, number)
	}
}

// awaitStored waits for the message in the place that its receipt names. A repeated send may have left a copy elsewhere.
func awaitStored(box *inbox, body string, receipt *primitive.SendResult, numberInBatch int) arrival {
	queue, offset := receipt.MessageQueue.QueueId, receipt.QueueOffset+int64(numberInBatch)
	return box.awaitWhere(body, fmt.Sprint("in queue ", queue, " at offset ", offset), func(one arrival) bool {
		return one.Queue.QueueId == queue && one.QueueOffset == offset
	})
}

func asynchronous(s *stage) {
	bodies := numbered("m", 32)
	open := bodies
	must(call(s, func() (_ any, problems error) {
		answers := map[string]<-chan error{}
		for _, body := range open {
			answers[body] = sendAsync(s, body)
		}
		open = nil
		for body, answer := range answers {
			if err := <-answer; err != nil {
				open, problems = append(open, body), errors.Join(problems, err)
			}
		}
		return nil, problems
	}))
	s.listen(nil).expectAll(bodies...)
}

func sendAsync(s *stage, body string) <-chan error {
	// The library may report both a timeout and the answer.
	answer := make(chan error, 2)
	err := s.sender.SendAsync(context.Background(), func(_ context.Context, result *primitive.SendResult, err error) {
		_, err = stored(result, err)
		answer <- err
	}, s.message(body))
	if err != nil {
		answer <- err
	}
	return answer
}

// oneWay sends again after a freeze, in which the broker may have given up on a message without telling anybody.
func oneWay(s *stage) {
	bodies, box := numbered("m", 10), s.listen(nil)
	for !box.hasAll(bodies) {
		before := countFreezes()
		for _, body := range bodies {
			must(call(s, func() (any, error) { return nil, s.sender.SendOneWay(context.Background(), s.message(body)) }))
		}
		box.until(fmt.Sprint(bodies), func() bool { return box.hasAll(bodies) || countFreezes() > before })
	}
	box.expectAll(bodies...)
}

func requestReply(s *stage) {
	replier := must(s.connection.sender(s.name+"-replies", &selector{}))
	s.listen(func(request *primitive.MessageExt) bool {
		reply, err := consumer.CreateReplyMessage(request, nil)
		if err == nil {
			// The library drops a body that is given above.
			reply.Body = []byte("answer to " + string(request.Body))
			_, err = replier.SendSync(context.Background(), reply)
		}
		return err == nil
	})
	for _, question := range numbered("question", 3) {
		answer := must(call(s, func() (*primitive.Message, error) {
			return s.sender.Request(context.Background(), replyTimeout, s.message(question))
		}))
		same("the reply", "answer to "+question, string(answer.Body))
	}
}

func delay(s *stage) {
	// The start of the consumer must not count as lateness.
	box := s.listen(nil)
	s.send(s.message("ready"))
	box.await("ready")
	var late time.Duration
	for level, wait := range map[int]time.Duration{1: time.Second, 2: 5 * time.Second} {
		earliest := time.Now().Add(wait)
		s.send(s.message(wait.String()).WithDelayTimeLevel(level))
		latest := time.Now().Add(wait)
		at := box.await(wait.String()).at
		expect(earliest.Sub(at) <= clockTolerance, "level %d came %v early", level, earliest.Sub(at))
		late = max(late, at.Sub(latest))
	}
	s.result["late_ms"] = late.Milliseconds()
}

func sendInTransactions(s *stage, decide decisions, bodies ...string) {
	sender := must(s.connection.transactional(s.name+"-transactions", &s.queues, decide))
	for _, body := range bodies {
		must(call(s, func() (*primitive.TransactionSendResult, error) {
			return sender.SendMessageInTransaction(context.Background(), s.message(body))
		}))
		s.noteRepeats()
	}
}

// commit sends a message during the local transaction, which overtakes the half message. Checks decide nothing here,
// unless the commit may have been lost: it gets no answer.
func commit(s *stage) {
	var hasCommitted atomic.Bool
	sendInTransactions(s, func(_ string, asked bool) primitive.LocalTransactionState {
		if !asked {
			s.send(s.message("during"))
			hasCommitted.Store(true)
		} else if !hasCommitted.Load() || !s.isDisturbed() {
			return primitive.UnknowState
		}
		return primitive.CommitMessageState
	}, "half")
	s.listen(nil).expectInOrder("during", "half")
}

// rollback commits at every check. So if the broker had missed the rollback, that message would come, too. But in a
// disturbed scenario, the rollback may have been lost or late, and a check must repeat it. So must a check that comes
// before the next message is stored, because it may have overtaken the rollback.
func rollback(s *stage) {
	var isKeptStored atomic.Bool
	sendDroppedAndKept(s, func(body string, asked bool) primitive.LocalTransactionState {
		if body == "kept" {
			isKeptStored.Store(true)
		}
		switch {
		case body == "dropped" && (!asked || !isKeptStored.Load() || s.isDisturbed()):
			return primitive.RollbackMessageState
		case asked:
			return primitive.CommitMessageState
		}
		return primitive.UnknowState
	})
}

func checkBack(s *stage) {
	var rolledBack atomic.Bool
	sendDroppedAndKept(s, func(body string, asked bool) primitive.LocalTransactionState {
		switch {
		case !asked:
			return primitive.UnknowState
		case body == "kept":
			return primitive.CommitMessageState
		}
		rolledBack.Store(true)
		return primitive.RollbackMessageState
	}).until("both checks", rolledBack.Load)
}

func sendDroppedAndKept(s *stage, decide decisions) *inbox {
	sendInTransactions(s, decide, "dropped", "kept")
	box := s.listen(nil)
	box.await("kept")
	s.send(s.message("end"))
	box.expectInOrder("kept", "end")
	return box
}

func access(s *stage) {
	address, key, secret := s.arguments.accessEndpoints, s.arguments.accessKey, s.arguments.secretKey
	s.connection = connection{address, key, secret}
	for wrong, topic := range map[connection]string{
		{address, key, "wrong"}:     s.name,
		{address, "nobody", secret}: s.name,
		{address, "", ""}:           s.name,
		s.connection:                s.name + "-foreign",
	} {
		sender := must(wrong.sender(s.name, &selector{}))
		_, err := call(s, func() (*primitive.SendResult, error) {
			return sender.SendSync(context.Background(), primitive.NewMessage(topic, []byte("wrong")))
		})
		expect(err != nil, "a send to %s with %v was not refused", topic, wrong)
		refused, _ := problem(err)
		expect(refused, "a send to %s with %v: expected code 16, seen %v", topic, wrong, err)
	}
	s.sender = must(s.connection.sender(s.name, &s.queues))
	s.send(s.message("right"))
	// The first attempt fails, because the right to the group must cover its retry topic.
	box := s.listen(func(message *primitive.MessageExt) bool { return message.ReconsumeTimes > 0 })
	box.awaitRetry("right", 1)
	box.expectInOrder("right", "right")
}
