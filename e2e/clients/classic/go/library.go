// Starts the producers and consumers of the library.

package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	rocketmq "github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

const (
	// retryLevel is the delay level for failed messages, and retryDelay is its time.
	retryLevel = 1
	retryDelay = time.Second
	pollWait   = 200 * time.Millisecond
)

// connection is how a client reaches the brokers. Without credentials, the key is empty.
type connection struct{ address, key, secret string }

// subscription is what a consumer reads, and how. With 0 attempts, the library uses its default.
type subscription struct {
	topic, group, filter    string
	sql, orderly, broadcast bool
	attempts                int
}

// listener returns whether its work succeeded.
type listener func(*primitive.MessageExt) bool

var clients atomic.Int64

// instance gives every client its own id and connection, as if it were a process.
func instance() string {
	return fmt.Sprintf("%d-%d", os.Getpid(), clients.Add(1))
}

func (c connection) producerOptions(group string, queues *selector) []producer.Option {
	return []producer.Option{
		producer.WithNameServer([]string{c.address}),
		producer.WithCredentials(primitive.Credentials{AccessKey: c.key, SecretKey: c.secret}),
		producer.WithGroupName(group),
		producer.WithInstanceName(instance()),
		producer.WithQueueSelector(queues),
	}
}

func (c connection) sender(group string, queues *selector) (rocketmq.Producer, error) {
	sender, err := rocketmq.NewProducer(c.producerOptions(group, queues)...)
	if err != nil {
		return nil, err
	}
	return sender, sender.Start()
}

func (c connection) transactional(group string, queues *selector, decide decisions) (rocketmq.TransactionProducer, error) {
	sender, err := rocketmq.NewTransactionProducer(decide, c.producerOptions(group, queues)...)
	if err != nil {
		return nil, err
	}
	return sender, sender.Start()
}

// decisions decides a transaction, after its send or when the broker asks.
type decisions func(body string, asked bool) primitive.LocalTransactionState

func (decide decisions) ExecuteLocalTransaction(message *primitive.Message) primitive.LocalTransactionState {
	return decide(string(message.Body), false)
}

func (decide decisions) CheckLocalTransaction(message *primitive.MessageExt) primitive.LocalTransactionState {
	return decide(string(message.Body), true)
}

// selector takes the queue with the number in the sharding key, or else the next one. The library asks it before each
// request, so it also knows how often a message was sent.
type selector struct {
	next     atomic.Int64
	requests sync.Map
}

func (s *selector) Select(message *primitive.Message, queues []*primitive.MessageQueue, _ string) *primitive.MessageQueue {
	s.requests.Store(message, s.takeTries(message)+1)
	number, err := strconv.Atoi(message.GetShardingKey())
	if err != nil {
		number = int(s.next.Add(1))
	}
	return queues[number%len(queues)]
}

func (s *selector) takeTries(message *primitive.Message) int {
	stored, _ := s.requests.LoadAndDelete(message)
	tries, _ := stored.(int)
	return tries
}

func (c connection) consumerOptions(wanted subscription) []consumer.Option {
	model := consumer.Clustering
	if wanted.broadcast {
		model = consumer.BroadCasting
	}
	return []consumer.Option{
		consumer.WithNameServer([]string{c.address}),
		consumer.WithCredentials(primitive.Credentials{AccessKey: c.key, SecretKey: c.secret}),
		consumer.WithGroupName(wanted.group),
		consumer.WithInstance(instance()),
		consumer.WithConsumerModel(model),
		consumer.WithConsumerOrder(wanted.orderly),
		consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset),
		consumer.WithMaxReconsumeTimes(int32(wanted.attempts - 1)),
		consumer.WithConsumeGoroutineNums(1),
	}
}

func (wanted subscription) selector() consumer.MessageSelector {
	if wanted.sql {
		return consumer.MessageSelector{Type: consumer.SQL92, Expression: wanted.filter}
	}
	return consumer.MessageSelector{Type: consumer.TAG, Expression: wanted.filter}
}

func (c connection) listen(wanted subscription, work listener) (rocketmq.PushConsumer, error) {
	receiver, err := rocketmq.NewPushConsumer(c.consumerOptions(wanted)...)
	if err != nil {
		return nil, err
	}
	if err := receiver.Subscribe(wanted.topic, wanted.selector(), work.handle); err != nil {
		return nil, err
	}
	return receiver, receiver.Start()
}

func (work listener) handle(call context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
	if work(messages[0]) {
		return consumer.ConsumeSuccess, nil
	}
	if orderly, is := primitive.GetOrderlyCtx(call); is {
		orderly.SuspendCurrentQueueTimeMillis = int(retryDelay.Milliseconds())
		return consumer.SuspendCurrentQueueAMoment, nil
	}
	concurrent, _ := primitive.GetConcurrentlyCtx(call)
	concurrent.DelayLevelWhenNextConsume = retryLevel
	return consumer.ConsumeRetryLater, nil
}

func (c connection) pull(wanted subscription) (rocketmq.PullConsumer, error) {
	receiver, err := rocketmq.NewPullConsumer(c.consumerOptions(wanted)...)
	if err != nil {
		return nil, err
	}
	if err := receiver.Subscribe(wanted.topic, wanted.selector()); err != nil {
		return nil, err
	}
	return receiver, receiver.Start()
}

// poll waits a short time for messages. The only error of the library here is that there are none.
func poll(receiver rocketmq.PullConsumer, work listener) {
	if batch, err := receiver.Poll(context.Background(), pollWait); err == nil {
		for _, message := range batch.GetMsgList() {
			work(message)
		}
		receiver.ACK(context.Background(), batch, consumer.ConsumeSuccess)
	}
}

// starting retries, because a consumer does not start before its topic exists, such as a dead-letter queue.
func starting[T any](deadline time.Time, start func() (T, error)) (T, error) {
	for {
		client, err := start()
		if err == nil || time.Now().After(deadline) {
			return client, err
		}
		time.Sleep(500 * time.Millisecond)
	}
}

// stored turns every status but success into an error.
func stored(result *primitive.SendResult, err error) (*primitive.SendResult, error) {
	if err == nil && result.Status != primitive.SendOK {
		err = fmt.Errorf("the send has status %d", result.Status)
	}
	return result, err
}

// problem tells whether the broker refused with NO_PERMISSION. Then the call certainly had no effect.
func problem(err error) (bool, fields) {
	return strings.Contains(err.Error(), "CODE: 16,"), fields{"error": err.Error()}
}
