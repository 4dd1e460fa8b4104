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

// newTestOutbox returns an outbox that passes each batch to send without delay. All peers count as alive.
func newTestOutbox(ctx context.Context, send func(peer string, batch []byte) error) *outbox {
	return &outbox{
		batchDelay:  func(string) time.Duration { return 0 },
		send:        send,
		isAlive:     func(string) bool { return true },
		batchHeader: appendEnvelope(nil, kindBatch, "me"),
		counters:    new(counters),
		ctx:         ctx,
		queues:      map[string]*sendQueue{},
	}
}

func discardBatch(string, []byte) error { return nil }

// wantEmpty waits until the outbox has stopped sending, and checks that it holds nothing.
func wantEmpty(t *testing.T, box *outbox) {
	t.Helper()
	box.wg.Wait()
	if box.totalBytes != 0 || len(box.queues) != 0 {
		t.Errorf("%d bytes remain in %d queues, want none", box.totalBytes, len(box.queues))
	}
}

func TestOutboxBatchesAndBoundsQueues(t *testing.T) {
	t.Parallel()
	unblock := make(chan struct{}) // each send waits until this is closed
	var mu sync.Mutex
	var batches [][]byte
	box := newTestOutbox(t.Context(), func(_ string, batch []byte) error {
		<-unblock
		mu.Lock()
		defer mu.Unlock()
		batches = append(batches, batch)
		return nil
	})

	// Fill the queue of one peer.
	msg := make([]byte, 100<<10)
	accepted := 0
	for box.push("slow", msg) {
		accepted++
	}
	if want := maxQueueBytes / len(msg); accepted != want {
		t.Errorf("the outbox accepted %d messages, want %d", accepted, want)
	}
	if got := box.counters.queueFull.Load(); got != 1 {
		t.Errorf("queueFull = %d, want 1", got)
	}
	if got, want := box.queuedBytes("slow"), accepted*len(msg); got != want {
		t.Errorf("queuedBytes = %d, want %d", got, want)
	}

	// Another peer is unaffected.
	if ok := box.push("other", []byte("x")); !ok {
		t.Error("push for another peer = false, want true")
	}
	wantSent := accepted + 1

	// Let the sends succeed.
	close(unblock)
	wantEmpty(t, box)
	if got := box.counters.sentMessages.Load(); got != uint64(wantSent) {
		t.Errorf("sentMessages = %d, want %d", got, wantSent)
	}

	const headerAllowance = 1000
	total := 0
	for _, batch := range batches {
		if limit := maxBatchBytes + headerAllowance; len(batch) > limit {
			t.Fatalf("a batch has %d bytes, want at most %d", len(batch), limit)
		}
		total += len(messagesInBatch(t, batch))
	}
	if total != wantSent {
		t.Errorf("the batches contain %d messages, want %d", total, wantSent)
	}
}

func TestOutboxDropsMessagesForFailedPeer(t *testing.T) {
	box := newTestOutbox(t.Context(), discardBatch)
	box.isAlive = func(string) bool { return false }

	box.push("peer", []byte("x"))

	wantEmpty(t, box)
	if got := box.counters.unsent.Load(); got != 1 {
		t.Errorf("%d messages were dropped, want 1", got)
	}
}

func TestCanceledOutboxAcceptsNothing(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	box := newTestOutbox(ctx, discardBatch)
	cancel()

	if ok := box.push("peer", []byte("x")); ok {
		t.Error("push = true after cancellation, want false")
	}
	wantEmpty(t, box)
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
		startedAt := time.Now()
		rejectedFor := map[string]time.Duration{"soon": sendTimeout / 2, "never": time.Hour, "next": 0}
		var arrived []string

		box := newTestOutbox(t.Context(), func(_ string, batch []byte) error {
			list := messagesInBatch(t, batch)
			if len(list) != 1 {
				t.Fatalf("the batch has %d messages, want 1", len(list))
			}
			msg := strings.TrimSpace(string(list[0]))
			if time.Since(startedAt) < rejectedFor[msg] {
				return errors.New("no free slot")
			}
			arrived = append(arrived, msg)
			return nil
		})

		for _, msg := range []string{"soon", "never", "next"} {
			box.push("peer", []byte(msg+strings.Repeat(" ", maxBatchBytes))) // large enough to need its own batch
		}
		box.wg.Wait()

		if want := []string{"soon", "next"}; !slices.Equal(arrived, want) {
			t.Errorf("the messages %q arrived, want %q", arrived, want)
		}
		if got := box.counters.unsent.Load(); got != 1 {
			t.Errorf("%d messages were dropped, want 1", got)
		}
		if took := time.Since(startedAt); took > 2*sendTimeout {
			t.Errorf("sending took %s, want at most %s", took, 2*sendTimeout)
		}
	})
}
