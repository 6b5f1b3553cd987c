// Scenarios about consumers: their kinds, their filters, and what happens when their work fails.

package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	rocketmq "github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/primitive"
)

// round sends one message to each queue.
func round(s *stage, prefix string) []string {
	bodies := numbered(prefix+"-", topicQueues)
	for queue, body := range bodies {
		s.send(s.message(body).WithShardingKey(fmt.Sprint(queue)))
	}
	return bodies
}

func push(s *stage) {
	both := &inbox{stage: s}
	first := s.listen(both.add)
	first.expectAll(round(s, "alone")...)
	second := must(call(s, func() (rocketmq.PushConsumer, error) { return s.connection.listen(s.wanted, both.add) }))
	// While queues change hands, a message may come twice.
	rounds, sharedInARow := 0, 0
	both.until("two members with half of the queues each", func() bool {
		rounds++
		bodies := round(s, fmt.Sprint("round", rounds))
		for _, body := range bodies {
			both.await(body)
		}
		sharedInARow++
		if len(both.of(bodies...)) != topicQueues || len(first.of(bodies...)) != topicQueues/2 {
			sharedInARow = 0
		}
		return sharedInARow == 3
	})
	succeed(second.Shutdown())
	for _, body := range round(s, "alone again") {
		first.await(body)
	}
}

// pull tries several consumers, because a commit gets no answer, and the next consumer may start too soon for it.
func pull(s *stage) {
	bodies := numbered("m", 12)
	same("the messages", bodies, withoutRepeats(s, bodies, sendAndPull(s, bodies...)))
	for tries := 1; len(sendAndPull(s, fmt.Sprint("later", tries))) > 1; tries++ {
		// A repeated send can give two more consumers a second message.
		expect(tries < 3 || tries < 5 && s.isDisturbed(), "new consumers do not begin at the committed offset")
	}
}

func sendAndPull(s *stage, bodies ...string) []string {
	for _, body := range bodies {
		s.send(s.message(body))
	}
	box := &inbox{stage: s}
	receiver := must(call(s, func() (rocketmq.PullConsumer, error) { return s.connection.pull(s.wanted) }))
	box.until(fmt.Sprint(bodies), func() bool {
		poll(receiver, box.add)
		return box.hasAll(bodies)
	})
	succeed(receiver.PersistOffset(context.Background(), s.name))
	succeed(receiver.Shutdown())
	return box.bodies()
}

func broadcast(s *stage) {
	s.wanted.broadcast = true
	first, second := s.listen(nil), s.listen(nil)
	bodies := round(s, "all")
	first.expectAll(bodies...)
	second.expectAll(bodies...)
}

func sendColours(s *stage) {
	s.send(s.message("plain"))
	for price, colour := range []string{"red", "green", "blue", "red", "green", "blue"} {
		message := s.message(fmt.Sprint(colour, price)).WithTag(colour)
		message.WithProperty("price", fmt.Sprint(price))
		s.send(message)
	}
}

func tag(s *stage) {
	sendColours(s)
	s.wanted.filter = "red || blue"
	s.listen(nil).expectInOrder("red0", "blue2", "red3", "blue5")
}

// sql tries no invalid expression, because the library never asks the broker to check one.
func sql(s *stage) {
	sendColours(s)
	s.wanted.filter, s.wanted.sql = "price > 1 AND TAGS <> 'red'", true
	s.listen(nil).expectInOrder("blue2", "green4", "blue5")
}

func fifo(s *stage) {
	attempts := numbered("b-", topicQueues)
	for _, step := range []string{"a", "b", "c", "d"} {
		attempts = append(attempts, round(s, step)...)
	}
	s.wanted.orderly = true
	box := s.listen(func(message *primitive.MessageExt) bool { return message.Body[0] != 'b' || message.ReconsumeTimes > 0 })
	all := box.awaitAsMany(attempts)
	for _, key := range numbered("-", topicQueues) {
		seen := slices.DeleteFunc(slices.Clone(all), func(body string) bool { return !strings.HasSuffix(body, key) })
		same("the order", []string{"a" + key, "b" + key, "b" + key, "c" + key, "d" + key}, seen)
	}
}

func fifoDeadLetter(s *stage) {
	for _, body := range []string{"before", "bad", "after"} {
		s.send(s.message(body).WithShardingKey("0"))
	}
	// An orderly consumer of this library makes one attempt more than it is told.
	s.wanted.orderly, s.wanted.attempts = true, 2
	box := s.listen(func(message *primitive.MessageExt) bool { return string(message.Body) != "bad" })
	box.await("after")
	deadLetters(s).expectInOrder("bad")
	box.expectInOrder("before", "bad", "bad", "bad", "after")
}

func deadLetter(s *stage) {
	message := s.message("bad").WithTag("paid")
	message.WithProperty("city", "Bern")
	id := s.send(message).MsgID
	s.wanted.attempts = 3
	box := s.listen(func(*primitive.MessageExt) bool { return false })
	box.awaitRetry("bad", 2)
	dead := deadLetters(s).await("bad")
	same("the dead letter", []string{id, "paid", "Bern"}, []string{dead.MsgId, dead.GetTags(), dead.GetProperty("city")})
	var retries []int
	for _, one := range box.all() {
		// After the timeout of the last send-back, the library repeats that attempt and counts it as another one.
		retries = append(retries, min(one.retries, 2))
	}
	same("the retries", []int{0, 1, 2}, withoutRepeats(s, []int{0, 1, 2}, retries))
	var longest time.Duration
	for before := range 2 {
		again := box.awaitRetry("bad", before+1)
		same("topic and id of a retry", []string{s.name, id}, []string{again.Topic, again.MsgId})
		pause := again.at.Sub(box.awaitRetry("bad", before).at)
		expect(pause >= retryDelay-clockTolerance, "a retry came after %v", pause)
		longest = max(longest, pause)
	}
	s.result["retry_ms"] = longest.Milliseconds()
}

func deadLetters(s *stage) *inbox {
	s.wanted = subscription{topic: "%DLQ%" + s.name, group: s.name + "-reader", filter: "*"}
	return s.listen(nil)
}
