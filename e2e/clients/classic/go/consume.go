// Receives messages with a push or pull consumer, and writes the history.

package main

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/apache/rocketmq-client-go/v2/primitive"
)

// maxIdleStep is the most that one wait adds to the idle time. While the machine is frozen, no message can come.
const maxIdleStep = 500 * time.Millisecond

type receiving struct {
	arguments *arguments
	history   *history
	progress  *progress
	// busy is set by each message.
	busy atomic.Bool
}

func consume(stop context.Context, a *arguments) error {
	history, err := newHistory(a, "consumer")
	if err != nil {
		return err
	}
	details := fields{"topic": a.topic, "protocol": "classic", "group": a.group, "order": a.order}
	details["filter"] = cmp.Or(a.wants, a.filter)
	if a.broadcast {
		// Each member of a broadcasting group must get everything, as if it were a group.
		details["group"] = history.client
	}
	if a.maxAttempts > 0 {
		details["max_attempts"] = a.maxAttempts
	}
	if err := history.start(details); err != nil {
		return err
	}
	r := &receiving{arguments: a, history: history}
	r.progress = newProgress(a.progress, history.client, "deliveries", "acknowledged")
	step, err := starting(time.Now().Add(a.startTimeout), r.start)
	if err != nil {
		return err
	}
	reason := r.repeat(stop, step)
	history.end(reason, r.progress.all())
	r.progress.finish()
	return nil
}

// start returns a function that lets the consumer work for a short time.
func (r *receiving) start() (func(), error) {
	a := r.arguments
	c := connection{a.endpoints, a.accessKey, a.secretKey}
	wanted := subscription{
		topic: a.topic, group: a.group, filter: a.filter, sql: a.sql,
		orderly: a.order == "fifo", broadcast: a.broadcast, attempts: a.maxAttempts,
	}
	if a.push {
		_, err := c.listen(wanted, r.work)
		return func() { time.Sleep(pollWait) }, err
	}
	receiver, err := c.pull(wanted)
	return func() { poll(receiver, r.work) }, err
}

// repeat returns why the consumer ends.
func (r *receiving) repeat(stop context.Context, step func()) string {
	a := r.arguments
	for idle := time.Duration(0); stop.Err() == nil; {
		began := time.Now()
		step()
		idle += min(time.Since(began), maxIdleStep)
		if r.busy.Swap(false) || a.idleAfter != "" && !exists(a.idleAfter) {
			idle = 0
		}
		if a.untilIdle > 0 && idle >= a.untilIdle {
			return "idle"
		}
	}
	return "signal"
}

func (r *receiving) work(message *primitive.MessageExt) bool {
	r.busy.Store(true)
	id, number := identify(string(message.Body))
	attempt := int(message.ReconsumeTimes) + 1
	which := fields{
		"id": id, "message_id": message.MsgId, "queue": r.queue(message), "offset": message.QueueOffset,
		"attempt": attempt, "checksum": checksum(message.Body), "invisible_ms": retryDelay.Milliseconds(),
	}
	r.history.message(which)
	r.progress.add("deliveries", 1)
	if r.arguments.giveBack > 0 && attempt <= r.arguments.giveBackTimes && number%5 == 0 {
		return false
	}
	call := r.history.invoke("ack", which)
	r.history.complete("ack", call, "unknown", fields{"error": "the library commits offsets"})
	r.progress.add("acknowledged", 1)
	return call != 0
}

// queue tells retries apart. The library shows them under their first topic, with their position in the retry topic.
func (r *receiving) queue(message *primitive.MessageExt) string {
	queue := fmt.Sprintf("%s/%d", message.Queue.BrokerName, message.Queue.QueueId)
	if message.GetProperty(primitive.PropertyRetryTopic) == r.arguments.topic {
		return "%RETRY%" + r.arguments.group + "/" + queue
	}
	return queue
}
