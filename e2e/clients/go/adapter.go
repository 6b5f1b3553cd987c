// Calls the official Go library for the harness. ../README.md describes requests and responses.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
	v2 "github.com/apache/rocketmq-clients/golang/v5/protocol/v2"
)

type request struct {
	ID, Client, Send, Callback                int64
	Op, Endpoints, Topic, Group, Filter       string
	Body, Tag, Key, Delivery                  string
	SQL, Callbacks, Transaction, Asynchronous bool
	Wait, Invisible, Batch                    int32
	Properties                                map[string]string
	Priority                                  *int32
	Verdict                                   *bool

	AccessKey      string `json:"access_key"`
	SecretKey      string `json:"secret_key"`
	RequestTimeout int32  `json:"request_timeout"`
	MessageGroup   string `json:"message_group"`
	DeliverAt      int64  `json:"deliver_at"`
	RecallHandle   string `json:"recall_handle"`
}

type fields map[string]any

type client interface {
	SetRequestTimeout(time.Duration)
	Start() error
	GracefulStop() error
}

var (
	// objects are clients, transactions and deliveries, by the names that the harness knows.
	objects   sync.Map
	callbacks sync.Map
	numbers   atomic.Int64
	// When a client cannot start, the library keeps only the text of the error.
	codeInText = regexp.MustCompile(`CODE: (\w+)`)
)

func main() {
	// The library also writes to the standard logger.
	log.SetOutput(io.Discard)
	rmq.EnableSsl = false
	observe()
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var r request
		if err := input.Decode(&r); err != nil {
			panic(err)
		}
		go r.respond()
	}
}

func write(line fields) {
	if err := json.NewEncoder(os.Stdout).Encode(line); err != nil {
		panic(err)
	}
}

func object[T any](name any) T {
	value, _ := objects.Load(name)
	return value.(T)
}

func seconds(count int32) time.Duration {
	return time.Duration(count) * time.Second
}

func (r *request) respond() {
	if r.Op == "answer" {
		verdict, _ := callbacks.LoadAndDelete(r.Callback)
		verdict.(chan *bool) <- r.Verdict
		return
	}
	response := fields{"id": r.ID}
	if err := r.execute(response); err != nil {
		response["error"] = err.Error()
		if status, is := rmq.AsErrRpcStatus(err); is {
			response["code"] = status.Code
		} else if match := codeInText.FindStringSubmatch(err.Error()); match != nil && r.Op == "start" {
			response["code"] = match[1]
		}
	}
	write(response)
}

func (r *request) execute(response fields) (err error) {
	switch r.Op {
	case "hello":
	case "start":
		err = r.start()
	case "send":
		err = r.send(response)
	case "commit":
		err = object[rmq.Transaction](r.Send).Commit()
	case "rollback":
		err = object[rmq.Transaction](r.Send).RollBack()
	case "recall":
		response["message_id"], err = object[rmq.Producer](r.Client).Recall(context.Background(), r.Topic, r.RecallHandle)
	case "receive":
		response["messages"], err = r.receive()
	case "ack":
		if err = acknowledge(object[rmq.SimpleConsumer](r.Client), object[*rmq.MessageView](r.Delivery)); err == nil {
			objects.Delete(r.Delivery)
		}
	case "change":
		message := object[*rmq.MessageView](r.Delivery)
		err = object[rmq.SimpleConsumer](r.Client).ChangeInvisibleDuration(message, seconds(r.Invisible))
	case "close":
		err = object[client](r.Client).GracefulStop()
	default:
		panic(r.Op)
	}
	return err
}

func (r *request) start() error {
	created, err := r.create()
	if err != nil {
		return err
	}
	if r.RequestTimeout > 0 {
		dialTimeout.Store(r.RequestTimeout)
		created.SetRequestTimeout(seconds(r.RequestTimeout))
	}
	objects.Store(r.ID, created)
	return created.Start()
}

func (r *request) create() (client, error) {
	user := &credentials.SessionCredentials{AccessKey: r.AccessKey, AccessSecret: r.SecretKey}
	config := &rmq.Config{Endpoint: r.Endpoints, ConsumerGroup: r.Group, Credentials: user}
	kind := rmq.TAG
	if r.SQL {
		kind = rmq.SQL92
	}
	subscription := map[string]*rmq.FilterExpression{r.Topic: rmq.NewFilterExpressionWithType(r.Filter, kind)}
	switch {
	case r.Group == "" && r.Callbacks:
		checker := &rmq.TransactionChecker{Check: r.check}
		return rmq.NewProducer(config, rmq.WithTopics(r.Topic), rmq.WithTransactionChecker(checker))
	case r.Group == "":
		return rmq.NewProducer(config, rmq.WithTopics(r.Topic))
	case r.Callbacks:
		return rmq.NewPushConsumer(config, rmq.WithPushAwaitDuration(seconds(r.Wait)),
			rmq.WithPushSubscriptionExpressions(subscription),
			rmq.WithPushMessageListener(&rmq.FuncMessageListener{Consume: r.consume}))
	default:
		return rmq.NewSimpleConsumer(config, rmq.WithSimpleAwaitDuration(seconds(r.Wait)),
			rmq.WithSimpleSubscriptionExpressions(subscription))
	}
}

func (r *request) ask(message *rmq.MessageView) *bool {
	number, verdict := numbers.Add(1), make(chan *bool)
	callbacks.Store(number, verdict)
	write(fields{"callback": number, "client": r.ID, "message": describe(message)})
	return <-verdict
}

func (r *request) consume(message *rmq.MessageView) rmq.ConsumerResult {
	if verdict := r.ask(message); verdict != nil && *verdict {
		return rmq.SUCCESS
	}
	return rmq.FAILURE
}

func (r *request) check(message *rmq.MessageView) rmq.TransactionResolution {
	switch verdict := r.ask(message); {
	case verdict == nil:
		return rmq.UNKNOWN
	case *verdict:
		return rmq.COMMIT
	default:
		return rmq.ROLLBACK
	}
}

func (r *request) message() *rmq.Message {
	message := &rmq.Message{Topic: r.Topic, Body: []byte(r.Body)}
	if r.Tag != "" {
		message.SetTag(r.Tag)
	}
	if r.Key != "" {
		message.SetKeys(r.Key)
	}
	if r.MessageGroup != "" {
		message.SetMessageGroup(r.MessageGroup)
	}
	if r.DeliverAt != 0 {
		message.SetDelayTimestamp(time.UnixMilli(r.DeliverAt))
	}
	for name, value := range r.Properties {
		message.AddProperty(name, value)
	}
	if r.Priority != nil {
		if err := message.SetPriority(*r.Priority); err != nil {
			panic(err)
		}
	}
	return message
}

func (r *request) send(response fields) (err error) {
	var tries atomic.Int32
	var receipts []*rmq.SendReceipt
	producer, ctx := object[rmq.Producer](r.Client), context.WithValue(context.Background(), triesKey{}, &tries)
	switch {
	case r.Transaction:
		transaction := producer.BeginTransaction()
		objects.Store(r.ID, transaction)
		receipts, err = producer.SendWithTransaction(ctx, r.message(), transaction)
	case r.Asynchronous:
		done := make(chan error, 1)
		producer.SendAsync(ctx, r.message(), func(_ context.Context, result []*rmq.SendReceipt, err error) {
			receipts = result
			done <- err
		})
		err = <-done
	default:
		receipts, err = producer.Send(ctx, r.message())
	}
	response["tries"] = tries.Load()
	if err == nil {
		response["message_id"] = receipts[0].MessageID
		response["offset"] = receipts[0].Offset
		response["recall_handle"] = receipts[0].RecallHandle
	}
	return err
}

func (r *request) receive() ([]fields, error) {
	described := []fields{}
	messages, err := object[rmq.SimpleConsumer](r.Client).Receive(context.Background(), r.Batch, seconds(r.Invisible))
	// The library reports an empty poll as an error.
	if status, is := rmq.AsErrRpcStatus(err); is && status.Code == int32(v2.Code_MESSAGE_NOT_FOUND) {
		return described, nil
	}
	for _, message := range messages {
		one := describe(message)
		one["name"] = fmt.Sprint("d", numbers.Add(1))
		objects.Store(one["name"], message)
		described = append(described, one)
	}
	return described, err
}

// describe cannot say whether the message is corrupted, because the library does not.
func describe(message *rmq.MessageView) fields {
	described := fields{
		"body":          string(message.GetBody()),
		"message_id":    message.GetMessageId(),
		"queue":         takeQueue(message),
		"offset":        message.GetOffset(),
		"attempt":       message.GetDeliveryAttempt(),
		"tag":           message.GetTag(),
		"keys":          message.GetKeys(),
		"properties":    message.GetProperties(),
		"message_group": message.GetMessageGroup(),
	}
	if due := message.GetDeliveryTimestamp(); due != nil {
		described["deliver_at"] = due.UnixMilli()
	}
	return described
}
