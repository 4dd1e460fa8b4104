package gossip

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func messageFrom(peer string, payload []byte) delivery {
	return delivery{kind: kindMessage, peer: peer, msg: payload}
}

func TestInboxIsBoundedAndOrdered(t *testing.T) {
	box := newInbox()
	big := make([]byte, 1<<20)

	// Fill the inbox. Membership events are accepted even then.
	accepted := 0
	for box.push(messageFrom("a", big), failIfFull) {
		accepted++
	}
	if want := maxInboxBytes / (len(big) + deliveryOverhead); accepted != want {
		t.Errorf("the inbox accepted %d messages, want %d", accepted, want)
	}
	if ok := box.push(delivery{kind: kindJoin, peer: "a"}, failIfFull); !ok {
		t.Error("a full inbox rejected a join event")
	}

	// A blocking push succeeds once the callback makes room.
	waited := make(chan bool)
	go func() { waited <- box.push(messageFrom("late", big), waitIfFull) }()
	var order []string
	var mu sync.Mutex
	go box.run(func(d delivery) {
		mu.Lock()
		defer mu.Unlock()
		order = append(order, d.peer)
	})
	if !<-waited {
		t.Error("a blocking push failed")
	}
	wantDeliveries := accepted + 2 // with the join event and the late message
	waitFor(t, "all deliveries are handled, with the blocked one last", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(order) == wantDeliveries && order[wantDeliveries-1] == "late"
	})

	box.close()
}

func TestClosedInboxAcceptsNothing(t *testing.T) {
	box := newInbox()
	box.close()

	if ok := box.push(messageFrom("a", nil), waitIfFull); ok {
		t.Error("push of a message = true after close, want false")
	}
	if ok := box.push(delivery{kind: kindLeave, peer: "a"}, waitIfFull); ok {
		t.Error("push of a leave event = true after close, want false")
	}
}

// The inbox age is that of the oldest message whose handler has not returned, and 0 if the inbox is empty.
func TestInboxReportsAgeOfOldestMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		box := newInbox()
		defer box.close()
		handling := make(chan string) // receives the sender of each message that the handler begins
		finish := make(chan struct{}) // lets the handler return

		time.Sleep(time.Hour)
		wantOldestAge(t, box, "while empty", 0)

		// Messages arrive from a, b and c, a minute apart. The last arrives while the first is being handled.
		box.push(messageFrom("a", nil), failIfFull)
		time.Sleep(time.Minute)
		box.push(messageFrom("b", nil), failIfFull)
		go box.run(func(current delivery) {
			handling <- current.peer
			<-finish
		})
		<-handling
		time.Sleep(time.Minute)
		box.push(messageFrom("c", nil), failIfFull)
		time.Sleep(time.Minute)
		wantOldestAge(t, box, "while handling a", 3*time.Minute)

		finish <- struct{}{}
		<-handling
		wantOldestAge(t, box, "while handling b", 2*time.Minute)

		finish <- struct{}{}
		if peer := <-handling; peer != "c" {
			t.Errorf("the third message is from %s, want c", peer)
		}
		wantOldestAge(t, box, "while handling c", time.Minute)

		finish <- struct{}{}
		synctest.Wait()
		wantOldestAge(t, box, "at the end", 0)
	})
}

func wantOldestAge(t *testing.T, box *inbox, when string, want time.Duration) {
	t.Helper()
	if got := box.oldestAge(time.Now()); got != want {
		t.Errorf("oldestAge %s = %s, want %s", when, got, want)
	}
}

// If a handled message kept even one byte reserved, a node would stop receiving after some weeks.
func TestHandledMessagesFreeWholeInbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		box := newInbox()
		defer box.close()
		go box.run(func(delivery) {})

		largest := messageFrom("a", make([]byte, maxInboxBytes-deliveryOverhead))
		for i, d := range []delivery{largest, messageFrom("a", nil), {kind: kindJoin, peer: "a"}, largest} {
			if !box.push(d, failIfFull) {
				t.Fatalf("the inbox is full after %d handled deliveries", i)
			}
			synctest.Wait()
		}
	})
}
