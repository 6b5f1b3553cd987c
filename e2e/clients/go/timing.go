package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
)

// recallDelay is in seconds. The recall must come before the delivery time, even if the machine freezes in between.
const recallDelay = 12

// inSeconds returns a whole second, because some libraries support nothing finer.
func inSeconds(seconds int64) time.Time {
	return time.Unix(time.Now().Unix()+1+seconds, 0)
}

func (s *stage) sendAt(producer rmq.Producer, body string, moment time.Time) (*rmq.SendReceipt, error) {
	message := s.message(body)
	message.SetDelayTimestamp(moment)
	return s.send(producer, message)
}

// delay: delayed messages are never early. The harness judges how late they are.
func delay(s *stage) (facts, error) {
	consumer, err := s.consumer(rmq.SUB_ALL)
	if err != nil {
		return nil, err
	}
	producer, err := s.producer(nil)
	if err != nil {
		return nil, err
	}
	due := map[string]time.Time{}
	for _, number := range []int64{3, 1, 2} {
		body := fmt.Sprintf("delay-%d", number)
		due[body] = inSeconds(number)
		if _, err := s.sendAt(producer, body, due[body]); err != nil {
			return nil, err
		}
	}
	came := map[string]bool{}
	var latest time.Duration
	for len(came) < len(due) {
		messages, err := s.receive(consumer, 32, func() string { return fmt.Sprintf("more than %v", keys(came)) })
		if err != nil {
			return nil, err
		}
		for _, message := range messages {
			body := string(message.GetBody())
			after := time.Since(due[body])
			if after < 0 {
				return nil, fmt.Errorf("%s came %v before its time", body, -after)
			}
			details := message.GetDeliveryTimestamp()
			if details == nil || !details.Equal(due[body]) {
				return nil, fmt.Errorf("delivery time of %s is %v instead of %v", body, details, due[body])
			}
			came[body] = true
			latest = max(latest, after)
			if err := consumer.Ack(context.Background(), message); err != nil {
				return nil, err
			}
		}
	}
	return facts{"late_ms": latest.Milliseconds()}, nil
}

// recall: a recalled message never arrives, and a delivered message cannot be recalled.
func recall(s *stage) (facts, error) {
	consumer, err := s.consumer(rmq.SUB_ALL)
	if err != nil {
		return nil, err
	}
	producer, err := s.producer(nil)
	if err != nil {
		return nil, err
	}
	takenBack, err := s.sendAt(producer, "recalled", inSeconds(recallDelay))
	if err != nil {
		return nil, err
	}
	kept, err := s.sendAt(producer, "kept", inSeconds(recallDelay+1))
	if err != nil {
		return nil, err
	}
	recalled, err := producer.Recall(context.Background(), s.topic, takenBack.RecallHandle)
	if err != nil {
		return nil, err
	}
	if err := expect("message id of the recalled message", recalled, takenBack.MessageID); err != nil {
		return nil, err
	}
	if _, err := s.collect(consumer, "kept"); err != nil {
		return nil, err
	}
	// The status code depends on the case.
	if _, err := producer.Recall(context.Background(), s.topic, kept.RecallHandle); err == nil {
		return nil, errors.New("a message that was delivered could be recalled")
	}
	return nil, nil
}
