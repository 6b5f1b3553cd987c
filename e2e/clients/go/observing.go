package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	v2 "github.com/apache/rocketmq-clients/golang/v5/protocol/v2"
	"google.golang.org/grpc"
)

// Interceptors find out what the library does not report: the queue of a message, the number of requests for one send,
// and errors of acknowledgements. They change nothing in requests and answers.

type triesKey struct{}
type refusalKey struct{}

// queues of received messages by receipt handle, until takeQueue is called.
var queues sync.Map

// dialTimeout replaces the library's 5 s for a new connection, unless it is 0. It is in seconds.
var dialTimeout atomic.Int32

// observe installs the interceptor for all clients that are created later.
func observe() {
	create := rmq.NewRpcClient
	rmq.NewRpcClient = func(target string, options ...rmq.RpcClientOption) (rmq.RpcClient, error) {
		if timeout := dialTimeout.Load(); timeout > 0 {
			options = append(options, rmq.WithRpcClientConnOption(rmq.WithDialTimeout(seconds(timeout))))
		}
		interceptors := rmq.WithDialOptions(grpc.WithChainUnaryInterceptor(observeCall), grpc.WithChainStreamInterceptor(observeStream))
		return create(target, append(options, rmq.WithRpcClientConnOption(interceptors))...)
	}
}

// acknowledge also returns errors that the library hides.
func acknowledge(consumer rmq.SimpleConsumer, message *rmq.MessageView) error {
	var refusal error
	err := consumer.Ack(context.WithValue(context.Background(), refusalKey{}, &refusal), message)
	if err != nil {
		return err
	}
	return refusal
}

// takeQueue returns the queue of a received message as BROKER/NUMBER.
func takeQueue(message *rmq.MessageView) any {
	queue, _ := queues.LoadAndDelete(message.GetReceiptHandle())
	return queue
}

func observeCall(ctx context.Context, method string, request, answer any, connection *grpc.ClientConn,
	invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	if _, is := request.(*v2.SendMessageRequest); is {
		if tries, counted := ctx.Value(triesKey{}).(*atomic.Int32); counted {
			tries.Add(1)
		}
	}
	err := invoke(ctx, method, request, answer, connection, options...)
	if acked, is := answer.(*v2.AckMessageResponse); is && err == nil {
		if refusal, asked := ctx.Value(refusalKey{}).(*error); asked {
			*refusal = refusalIn(acked)
		}
	}
	return err
}

// refusalIn returns the error in the answer, which has one entry.
func refusalIn(answer *v2.AckMessageResponse) error {
	status := answer.GetStatus()
	for _, entry := range answer.GetEntries() {
		status = entry.GetStatus()
	}
	if status.GetCode() == v2.Code_OK {
		return nil
	}
	return &rmq.ErrRpcStatus{Code: int32(status.GetCode()), Message: status.GetMessage()}
}

func observeStream(ctx context.Context, description *grpc.StreamDesc, connection *grpc.ClientConn, method string,
	open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := open(ctx, description, connection, method, options...)
	if err != nil {
		return nil, err
	}
	return &observedStream{ClientStream: stream}, nil
}

type observedStream struct {
	grpc.ClientStream
	broker string
}

func (s *observedStream) SendMsg(message any) error {
	if request, is := message.(*v2.ReceiveMessageRequest); is {
		s.broker = request.GetMessageQueue().GetBroker().GetName()
	}
	return s.ClientStream.SendMsg(message)
}

func (s *observedStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	if response, is := message.(*v2.ReceiveMessageResponse); is && err == nil {
		if properties := response.GetMessage().GetSystemProperties(); properties != nil {
			queues.Store(properties.GetReceiptHandle(), fmt.Sprintf("%s/%d", s.broker, properties.GetQueueId()))
		}
	}
	return err
}
