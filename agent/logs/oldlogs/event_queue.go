package oldlogs

import (
	"bytes"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

const (
	batchSize  = 4096
	numBatches = 3
)

// An eventQueue passes parsed events to another goroutine, in order, because scoring them takes about as long as
// parsing. The parser writes each event into the place that next returns, and calls submit to keep it.
//
// A fixed number of batches circulates between the two goroutines, so that an event needs neither an allocation nor a
// channel operation of its own.
type eventQueue struct {
	batch []maillog.Event      // batch that is being filled
	full  chan []maillog.Event // batches that wait for the other goroutine
	free  chan []maillog.Event // batches that it has handled
	done  chan struct{}        // closed when it has ended

	_      [128]byte  // keeps the fields of the two goroutines in separate cache lines
	filter stepFilter // corrects the events' times; used by the other goroutine while it has a batch
}

// startEventQueue starts a goroutine that calls onEvent for each event. The caller must close the queue.
func startEventQueue(onEvent func(*maillog.Event)) *eventQueue {
	q := &eventQueue{
		full:   make(chan []maillog.Event, numBatches),
		free:   make(chan []maillog.Event, numBatches),
		done:   make(chan struct{}),
		filter: stepFilter{next: onEvent},
	}
	for range numBatches {
		q.free <- make([]maillog.Event, 0, batchSize)
	}
	q.batch = <-q.free

	go func() {
		defer close(q.done)
		for batch := range q.full {
			for i := range batch {
				q.filter.add(&batch[i])
			}
			q.free <- batch[:0]
		}
		q.filter.flush()
	}()
	return q
}

// next returns the Event into which the next line is parsed. It is the unused element after the end of the batch.
func (q *eventQueue) next() *maillog.Event {
	n := len(q.batch)
	return &q.batch[:n+1][n]
}

// submit queues the Event that next returned.
func (q *eventQueue) submit() {
	// Login and DNSBLZone point into the line buffer, which is reused before the event is handled. Most events have
	// neither field.
	e := q.next()
	e.Login = bytes.Clone(e.Login)
	e.DNSBLZone = bytes.Clone(e.DNSBLZone)

	q.batch = q.batch[:len(q.batch)+1]
	if len(q.batch) == batchSize {
		q.full <- q.batch
		q.batch = <-q.free
	}
}

// drain waits until the other goroutine is idle, and reports whether all events have reached onEvent. They have not if
// the filter is holding some back after a jump in the log's time.
func (q *eventQueue) drain() bool {
	q.full <- q.batch

	// The other goroutine is idle once it has returned all batches.
	var batches [numBatches][]maillog.Event
	for i := range batches {
		batches[i] = <-q.free
	}
	q.batch = batches[0]
	for _, batch := range batches[1:] {
		q.free <- batch
	}
	return len(q.filter.held) == 0
}

// close returns when all events have been handled.
func (q *eventQueue) close() {
	q.full <- q.batch
	close(q.full)
	<-q.done
}
