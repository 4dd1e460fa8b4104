package gossip

import (
	"sync"
	"testing"
	"time"
)

func TestInboxIsBoundedAndOrdered(t *testing.T) {
	box := newInbox()
	big := make([]byte, 1<<20)
	accepted := 0
	for box.push(delivery{kind: kindMessage, peer: "a", msg: big}, false) {
		accepted++
	}
	if want := maxInboxBytes / (len(big) + deliveryOverhead); accepted != want {
		t.Errorf("the inbox accepted %d messages, want %d", accepted, want)
	}
	if !box.push(delivery{kind: kindJoin, peer: "a"}, false) {
		t.Error("a full inbox rejected a join event")
	}

	// A blocking push succeeds once the callback makes room.
	waited := make(chan bool)
	go func() { waited <- box.push(delivery{kind: kindMessage, peer: "late", msg: big}, true) }()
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
	waitFor(t, "all deliveries are handled, with the blocked one last", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(order) == accepted+2 && order[accepted+1] == "late"
	})

	box.close()
	if box.push(delivery{kind: kindMessage, peer: "a"}, true) || box.push(delivery{kind: kindLeave, peer: "a"}, true) {
		t.Error("push succeeded after close")
	}
}

// The inbox age is that of the oldest message whose handler has not returned, and 0 if the inbox is empty.
func TestInboxReportsAgeOfOldestMessage(t *testing.T) {
	box := newInbox()
	handling := make(chan string)
	next := make(chan bool)
	startedAt := time.Now()
	if age := box.oldestAge(startedAt.Add(time.Hour)); age != 0 {
		t.Errorf("oldestAge of an empty inbox = %s, want 0", age)
	}

	for _, name := range []string{"a", "b"} {
		box.push(delivery{kind: kindMessage, peer: name}, false)
	}
	go box.run(func(current delivery) {
		handling <- current.peer
		<-next
	})
	<-handling
	box.push(delivery{kind: kindMessage, peer: "c"}, false) // queued while the first two are being handled

	box.mu.Lock()
	now := time.Now()
	box.oldestArrival = now.Add(-time.Hour)
	box.queue[0].arrivedAt = now.Add(-time.Minute)
	box.mu.Unlock()
	if age := box.oldestAge(now); age != time.Hour {
		t.Errorf("oldestAge while handling the first message = %s, want 1h", age)
	}

	next <- true
	<-handling
	if age := box.oldestAge(now); age > time.Since(startedAt) { // message b arrived at the start of the test
		t.Errorf("oldestAge while handling the second message = %s, want at most the age of the test", age)
	}

	next <- true
	if peer := <-handling; peer != "c" {
		t.Errorf("the third message is from %s, want c", peer)
	}
	if age := box.oldestAge(now); age != time.Minute {
		t.Errorf("oldestAge while handling the third message = %s, want 1m", age)
	}

	next <- true
	waitFor(t, "the inbox is empty", func() bool { return box.oldestAge(now.Add(time.Hour)) == 0 })
	box.close()
}
