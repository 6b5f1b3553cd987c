// Scenarios about producers: the ways to send, delays, transactions and access control.

package main

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
)

// maxLate is less than the step from one of the delay levels here to the next.
const maxLate = 3900 * time.Millisecond

func normal(s *stage) {
	box := s.listen(nil)
	message := s.message("fields").WithTag("paid").WithKeys([]string{"first", "second"})
	message.Flag = -7
	message.WithProperty("city", "Zürich\t杭州")
	sent := s.send(message)
	seen := box.await("fields")
	same("the fields", []any{s.name, "paid", message.GetKeys(), int32(-7), "Zürich\t杭州", int32(0)},
		[]any{seen.Topic, seen.GetTags(), seen.GetKeys(), seen.Flag, seen.GetProperty("city"), seen.ReconsumeTimes})
	same("ids and position", []any{sent.MsgID, sent.OffsetMsgID, sent.MessageQueue.QueueId, sent.QueueOffset},
		[]any{seen.MsgId, seen.OffsetMsgId, seen.Queue.QueueId, seen.QueueOffset})
	compressed, twice := strings.Repeat("0123456789", 1024), s.message("twice")
	s.send(s.message(compressed))
	s.send(twice)
	s.send(twice)
	first := s.send(s.message("batch0"), s.message("batch1"), s.message("batch2"))
	box.expectAll("fields", compressed, "twice", "twice", "batch0", "batch1", "batch2")
	for number, body := range numbered("batch", 3) {
		same("the offset in a batch", first.QueueOffset+int64(number), box.await(body).QueueOffset)
	}
}

func asynchronous(s *stage) {
	bodies := numbered("m", 32)
	answers := make(chan error, len(bodies))
	for _, body := range bodies {
		succeed(s.sender.SendAsync(context.Background(), func(_ context.Context, result *primitive.SendResult, err error) {
			_, err = stored(result, err)
			answers <- err
		}, s.message(body)))
	}
	for range bodies {
		succeed(<-answers)
	}
	s.listen(nil).expectAll(bodies...)
}

func oneWay(s *stage) {
	bodies := numbered("m", 10)
	for _, body := range bodies {
		succeed(s.sender.SendOneWay(context.Background(), s.message(body)))
	}
	s.listen(nil).expectAll(bodies...)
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
		answer := must(s.sender.Request(context.Background(), time.Until(s.deadline), s.message(question)))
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
		latest := time.Now().Add(wait + maxLate)
		at := box.await(wait.String()).at
		expect(at.Sub(earliest) >= -clockTolerance && at.Before(latest), "level %d came %v late", level, at.Sub(earliest))
		late = max(late, at.Sub(earliest))
	}
	s.result["late_ms"] = late.Milliseconds()
}

func sendInTransactions(s *stage, decide decisions, bodies ...string) {
	sender := must(s.connection.transactional(s.name+"-transactions", &selector{}, decide))
	for _, body := range bodies {
		must(sender.SendMessageInTransaction(context.Background(), s.message(body)))
	}
}

// commit sends a message during the local transaction, which overtakes the half message. Checks decide nothing here.
func commit(s *stage) {
	sendInTransactions(s, func(_ string, asked bool) primitive.LocalTransactionState {
		if asked {
			return primitive.UnknowState
		}
		s.send(s.message("during"))
		return primitive.CommitMessageState
	}, "half")
	s.listen(nil).expectInOrder("during", "half")
}

// rollback commits at every check. So if the broker had missed the rollback, that message would come, too.
func rollback(s *stage) {
	sendDroppedAndKept(s, func(body string, asked bool) primitive.LocalTransactionState {
		switch {
		case asked:
			return primitive.CommitMessageState
		case body == "dropped":
			return primitive.RollbackMessageState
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
		_, err := sender.SendSync(context.Background(), primitive.NewMessage(topic, []byte("wrong")))
		expect(err != nil, "a send to %s with %v was not refused", topic, wrong)
		refused, _ := problem(err)
		expect(refused, "a send to %s with %v: expected code 16, seen %v", topic, wrong, err)
	}
	s.sender = must(s.connection.sender(s.name, &selector{}))
	s.send(s.message("right"))
	// The first attempt fails, because the right to the group must cover its retry topic.
	box := s.listen(func(message *primitive.MessageExt) bool { return message.ReconsumeTimes > 0 })
	box.expectInOrder("right", "right")
}
