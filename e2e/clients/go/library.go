package main

import (
	"context"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
	v2 "github.com/apache/rocketmq-clients/golang/v5/protocol/v2"
)

// startPause is the time between two attempts to start.
const startPause = 500 * time.Millisecond

// certainRefusals are ranges of codes for invalid requests. Such a request had no effect, even if the library repeated
// it.
var certainRefusals = [][2]int32{{40000, 40199}, {40300, 40499}, {41300, 41399}, {43100, 43199}}

type client interface {
	SetRequestTimeout(time.Duration)
	Start() error
	GracefulStop() error
}

// start starts a client with the request timeout from the command line, if there is one.
func (a *arguments) start(created client) error {
	if a.requestTimeout > 0 {
		created.SetRequestTimeout(a.requestTimeout)
	}
	return created.Start()
}

// setDialTimeout replaces the library's 5 s for a new connection in all clients that are created later.
func setDialTimeout(timeout time.Duration) {
	create := rmq.NewRpcClient
	rmq.NewRpcClient = func(target string, options ...rmq.RpcClientOption) (rmq.RpcClient, error) {
		return create(target, append(options, rmq.WithRpcClientConnOption(rmq.WithDialTimeout(timeout)))...)
	}
}

// running returns a running client. It retries, because the broker may still be starting.
func running[C client](a *arguments, create func() (C, error)) (C, error) {
	deadline := time.Now().Add(a.startTimeout)
	for {
		created, err := create()
		if err != nil {
			return created, err
		}
		if err = a.start(created); err == nil {
			return created, nil
		}
		if time.Now().After(deadline) {
			return created, err
		}
		time.Sleep(startPause)
	}
}

// config contains the credentials from the command line, if there are any.
func (a *arguments) config() *rmq.Config {
	user := &credentials.SessionCredentials{AccessKey: a.accessKey, AccessSecret: a.secretKey}
	return &rmq.Config{Endpoint: a.endpoints, ConsumerGroup: a.group, Credentials: user}
}

func (a *arguments) subscription() map[string]*rmq.FilterExpression {
	kind := rmq.TAG
	if a.sql {
		kind = rmq.SQL92
	}
	return map[string]*rmq.FilterExpression{a.topic: rmq.NewFilterExpressionWithType(a.filter, kind)}
}

func newProducer(a *arguments, check func(*rmq.MessageView) rmq.TransactionResolution) (rmq.Producer, error) {
	return running(a, func() (rmq.Producer, error) {
		options := []rmq.ProducerOption{rmq.WithTopics(a.topic)}
		if check != nil {
			options = append(options, rmq.WithTransactionChecker(&rmq.TransactionChecker{Check: check}))
		}
		return rmq.NewProducer(a.config(), options...)
	})
}

func newSimpleConsumer(a *arguments) (rmq.SimpleConsumer, error) {
	return running(a, func() (rmq.SimpleConsumer, error) {
		return rmq.NewSimpleConsumer(a.config(), rmq.WithSimpleAwaitDuration(a.wait),
			rmq.WithSimpleSubscriptionExpressions(a.subscription()))
	})
}

func newPushConsumer(a *arguments, consume func(*rmq.MessageView) rmq.ConsumerResult) (rmq.PushConsumer, error) {
	return running(a, func() (rmq.PushConsumer, error) {
		return rmq.NewPushConsumer(a.config(), rmq.WithPushAwaitDuration(a.wait),
			rmq.WithPushConsumptionThreadCount(int32(a.inFlight)),
			rmq.WithPushSubscriptionExpressions(a.subscription()),
			rmq.WithPushMessageListener(&rmq.FuncMessageListener{Consume: consume}))
	})
}

// receive returns no error if there are only no messages, although the library reports one.
func receive(consumer rmq.SimpleConsumer, batch int32, invisible time.Duration) ([]*rmq.MessageView, error) {
	messages, err := consumer.Receive(context.Background(), batch, invisible)
	if status, is := rmq.AsErrRpcStatus(err); is && status.Code == int32(v2.Code_MESSAGE_NOT_FOUND) {
		return nil, nil
	}
	return messages, err
}

// problem returns whether the operation certainly had no effect, and the fields for the history.
func problem(err error) (certain bool, details fields) {
	details = fields{"error": err.Error()}
	if status, is := rmq.AsErrRpcStatus(err); is {
		details["code"] = status.Code
		for _, codes := range certainRefusals {
			certain = certain || codes[0] <= status.Code && status.Code <= codes[1]
		}
	}
	return certain, details
}
