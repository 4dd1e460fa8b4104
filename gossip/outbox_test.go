package gossip

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestOutboxBatchesAndBoundsQueues(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var count counters
	gate := make(chan error, 100) // each send waits for its result
	var mu sync.Mutex
	var batches [][]byte
	alive := true

	box := &outbox{
		batchDelay: func(string) time.Duration { return 0 },
		send: func(_ string, b []byte) error {
			err := <-gate
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				batches = append(batches, b)
			}
			return err
		},
		isAlive: func(string) bool {
			mu.Lock()
			defer mu.Unlock()
			return alive
		},
		batchHeader: appendEnvelope(nil, kindBatch, "me"),
		counters:    &count,
		ctx:         ctx,
		queues:      map[string]*sendQueue{},
	}

	// Fill the queue of one peer.
	msg := make([]byte, 100<<10)
	accepted := 0
	for box.push("slow", msg) {
		accepted++
	}
	if want := maxQueueBytes / len(msg); accepted != want {
		t.Errorf("the outbox accepted %d messages, want %d", accepted, want)
	}
	if got := count.queueFull.Load(); got != 1 {
		t.Errorf("queueFull = %d, want 1", got)
	}
	if got, want := box.queuedBytes("slow"), accepted*len(msg); got != want {
		t.Errorf("queuedBytes = %d, want %d", got, want)
	}
	if !box.push("other", []byte("x")) {
		t.Error("one peer's full queue blocks another peer")
	}

	// Let the sends succeed.
	for range 40 {
		gate <- nil
	}
	waitFor(t, "all messages are sent", func() bool {
		return box.queuedBytes("slow") == 0 && count.sentMessages.Load() == uint64(accepted+1)
	})

	total := 0
	for _, b := range batches {
		if limit := maxBatchBytes + 1000; len(b) > limit {
			t.Fatalf("a batch has %d bytes, want at most %d", len(b), limit)
		}
		total += len(messagesInBatch(t, b))
	}
	if total != accepted+1 {
		t.Errorf("the batches contain %d messages, want %d", total, accepted+1)
	}

	// The peer fails.
	for len(gate) > 0 {
		<-gate
	}
	mu.Lock()
	alive = false
	mu.Unlock()
	box.push("slow", []byte("gone"))
	waitFor(t, "the messages for a dead peer are dropped", func() bool {
		return count.unsent.Load() == 1 && box.queuedBytes("slow") == 0
	})

	cancel()
	if box.push("slow", []byte("x")) {
		t.Error("push succeeded after cancellation")
	}
	box.wg.Wait()
	if box.totalBytes != 0 || len(box.queues) != 0 {
		t.Errorf("%d bytes remain in %d queues, want none", box.totalBytes, len(box.queues))
	}
}

func messagesInBatch(t *testing.T, batch []byte) [][]byte {
	t.Helper()
	env, err := parseEnvelope(batch)
	if err != nil {
		t.Fatalf("parseEnvelope: %v", err)
	}
	list, err := splitBatch(env.payload)
	if err != nil {
		t.Fatalf("splitBatch: %v", err)
	}
	return list
}

// A message is delivered if the peer accepts it within sendTimeout. Otherwise it is dropped and the next message is
// sent.
func TestOutboxRetriesUntilTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var count counters
		startedAt := time.Now()
		rejectedFor := map[string]time.Duration{"soon": sendTimeout / 2, "never": time.Hour, "next": 0}
		var arrived []string

		box := &outbox{
			batchDelay: func(string) time.Duration { return 0 },
			send: func(_ string, b []byte) error {
				list := messagesInBatch(t, b)
				if len(list) != 1 {
					t.Fatalf("the batch has %d messages, want 1", len(list))
				}
				msg := strings.TrimSpace(string(list[0]))
				if time.Since(startedAt) < rejectedFor[msg] {
					return errors.New("no free slot")
				}
				arrived = append(arrived, msg)
				return nil
			},
			isAlive:     func(string) bool { return true },
			batchHeader: appendEnvelope(nil, kindBatch, "me"),
			counters:    &count,
			ctx:         t.Context(),
			queues:      map[string]*sendQueue{},
		}

		for _, msg := range []string{"soon", "never", "next"} {
			box.push("peer", []byte(msg+strings.Repeat(" ", maxBatchBytes))) // large enough to need its own batch
		}
		box.wg.Wait()

		if want := []string{"soon", "next"}; !slices.Equal(arrived, want) {
			t.Errorf("the messages %q arrived, want %q", arrived, want)
		}
		if got := count.unsent.Load(); got != 1 {
			t.Errorf("%d messages were dropped, want 1", got)
		}
		if took := time.Since(startedAt); took > 2*sendTimeout {
			t.Errorf("sending took %s, want at most %s", took, 2*sendTimeout)
		}
	})
}
