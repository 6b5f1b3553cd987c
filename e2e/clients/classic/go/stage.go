// Runs one scenario, and gives it its clients, its time limit and its assertions. A failed assertion panics.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	rocketmq "github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/primitive"
)

const (
	limit = 120 * time.Second
	// topicQueues is the number of queues, unless src/classic.rs gives a topic only one.
	topicQueues = 4
	// clockTolerance allows for the broker's times, which are whole milliseconds.
	clockTolerance = 2 * time.Millisecond
)

var scenes = map[string]func(*stage){
	"normal": normal, "async": asynchronous, "one-way": oneWay, "request-reply": requestReply, "access": access,
	"delay": delay, "commit": commit, "rollback": rollback, "check-back": checkBack,
	"push": push, "pull": pull, "broadcast": broadcast, "tag": tag, "sql": sql,
	"fifo": fifo, "fifo-dead-letter": fifoDeadLetter, "dead-letter": deadLetter,
	"exact-time": lacking, "recall": lacking, "tls": lacking,
}

func lacking(s *stage) {
	s.result["outcome"], s.result["reason"] = "unsupported", "the library has no exact times, recalls or TLS"
}

type stage struct {
	arguments *arguments
	// name is that of the topic, the consumer group and the producer group.
	name       string
	connection connection
	wanted     subscription
	sender     rocketmq.Producer
	queues     selector
	deadline   time.Time
	result     fields
	// hasRepeated is set when a request succeeded only at a later try.
	hasRepeated atomic.Bool
}

// play prints a JSON line, and returns whether the scenario did not fail. Its clients end with the process.
func play(a *arguments, scenario string) (passed bool) {
	began, name := time.Now(), a.topic+"-"+scenario
	s := &stage{
		arguments: a, name: name, connection: connection{address: a.endpoints}, deadline: began.Add(limit),
		wanted: subscription{topic: name, group: name, filter: "*"}, result: fields{"scenario": scenario, "outcome": "ok"},
	}
	defer func() {
		if problem := recover(); problem != nil {
			s.result["outcome"], s.result["reason"] = "failed", fmt.Sprintf("%.600s", fmt.Sprint(problem))
		}
		s.result["seconds"] = time.Since(began).Seconds()
		fmt.Println(string(must(json.Marshal(s.result))))
	}()
	expect(scenes[scenario] != nil, "this program does not know the scenario")
	s.sender = must(s.connection.sender(name, &s.queues))
	scenes[scenario](s)
	return true
}

func (s *stage) message(body string) *primitive.Message {
	return primitive.NewMessage(s.name, []byte(body))
}

func (s *stage) send(messages ...*primitive.Message) *primitive.SendResult {
	defer s.noteRepeats()
	return must(call(s, func() (*primitive.SendResult, error) {
		return stored(s.sender.SendSync(context.Background(), messages...))
	}))
}

// noteRepeats finds out whether the library has repeated a send by itself.
func (s *stage) noteRepeats() {
	for message := range s.queues.requests.Range {
		if s.queues.takeTries(message.(*primitive.Message)) > 1 {
			s.hasRepeated.Store(true)
		}
	}
}

// listen starts a push consumer. Without work, every message succeeds.
func (s *stage) listen(work listener) *inbox {
	box := &inbox{stage: s}
	must(starting(s.deadline, func() (rocketmq.PushConsumer, error) {
		return s.connection.listen(s.wanted, func(message *primitive.MessageExt) bool {
			return box.add(message) && (work == nil || work(message))
		})
	}))
	return box
}

func numbered(prefix string, count int) (names []string) {
	for number := range count {
		names = append(names, fmt.Sprint(prefix, number))
	}
	return names
}

func must[T any](value T, err error) T {
	succeed(err)
	return value
}

func succeed(err error) {
	expect(err == nil, "%v", err)
}

func expect(condition bool, format string, values ...any) {
	if !condition {
		panic(fmt.Sprintf(format, values...))
	}
}

func same[T any](what string, expected, seen T) {
	expect(reflect.DeepEqual(expected, seen), "%s: expected %.250s, seen %v", what, fmt.Sprint(expected), seen)
}

// inbox has the messages that a consumer got, in the order of their arrival.
type inbox struct {
	stage    *stage
	mutex    sync.Mutex
	arrivals []arrival
}

// arrival has a copy of the retries, because the library counts those that it makes by itself in the message.
type arrival struct {
	*primitive.MessageExt
	retries int
	at      time.Time
}

// add always returns true, so that it can be a listener.
func (box *inbox) add(message *primitive.MessageExt) bool {
	box.mutex.Lock()
	defer box.mutex.Unlock()
	box.arrivals = append(box.arrivals, arrival{message, int(message.ReconsumeTimes), time.Now()})
	return true
}

func (box *inbox) all() []arrival {
	box.mutex.Lock()
	defer box.mutex.Unlock()
	return slices.Clone(box.arrivals)
}

func (box *inbox) bodies() (bodies []string) {
	for _, one := range box.all() {
		bodies = append(bodies, string(one.Body))
	}
	return bodies
}

func (box *inbox) of(bodies ...string) []arrival {
	return slices.DeleteFunc(box.all(), func(one arrival) bool { return !slices.Contains(bodies, string(one.Body)) })
}

// until waits for the condition until the time of the scenario is over.
func (box *inbox) until(what string, condition func() bool) {
	for !condition() {
		expect(time.Now().Before(box.stage.deadline), "timed out waiting for %s, seen %.40s", what, box.bodies())
		time.Sleep(50 * time.Millisecond)
	}
}

func (box *inbox) hasAll(bodies []string) bool {
	return !slices.ContainsFunc(bodies, func(body string) bool { return len(box.of(body)) == 0 })
}

func (box *inbox) await(body string) arrival {
	return box.awaitWhere(body, "at all", func(arrival) bool { return true })
}

// awaitWhere waits for a certain arrival of a body. how describes it.
func (box *inbox) awaitWhere(body, how string, wanted func(arrival) bool) arrival {
	box.until(body+" "+how, func() bool { return slices.ContainsFunc(box.of(body), wanted) })
	arrivals := box.of(body)
	return arrivals[slices.IndexFunc(arrivals, wanted)]
}

func (box *inbox) awaitRetry(body string, retries int) arrival {
	return box.awaitWhere(body, fmt.Sprint("with ", retries, " retries"), func(one arrival) bool { return one.retries == retries })
}

// awaitAsMany waits for as many messages as expected, and returns those that came.
func (box *inbox) awaitAsMany(expected []string) (seen []string) {
	box.until(fmt.Sprint(len(expected), " messages"), func() bool {
		seen = withoutRepeats(box.stage, expected, box.bodies())
		return len(seen) >= len(expected)
	})
	return seen
}

// expectAll expects exactly these bodies, in any order.
func (box *inbox) expectAll(bodies ...string) {
	seen := box.awaitAsMany(bodies)
	same("the messages", slices.Sorted(slices.Values(bodies)), slices.Sorted(slices.Values(seen)))
}

// expectInOrder is for topics with one queue. There, the last message proves that nothing else was stored before it.
func (box *inbox) expectInOrder(bodies ...string) {
	same("the messages", bodies, box.awaitAsMany(bodies))
}
