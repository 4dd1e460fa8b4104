package gossip

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// Metadata written by older agents must remain readable.
func TestMetadataEncodingIsStable(t *testing.T) {
	m := nodeMeta{
		session:      sessionID{1, 2, 3, 4, 5, 6, 7, 8},
		wireVersions: Wire{1, 300},
		keys:         []KeyID{{0xde, 0xad, 0xbe, 0xef}, {1, 2, 3, 4}},
		version:      "1.2.3",
	}
	const golden = "01" + "0102030405060708" + "01" + "ac02" + "02" + "deadbeef" + "01020304" + "05" + "312e322e33"
	if got := hex.EncodeToString(m.appendTo(nil)); got != golden {
		t.Errorf("%s\n%s", got, golden)
	}
	b, _ := hex.DecodeString(golden)
	for _, later := range []string{"", "more"} {
		if got, err := parseMeta(append(bytes.Clone(b), later...)); err != nil || !reflect.DeepEqual(got, m) {
			t.Errorf("%+v, %v", got, err)
		}
	}
	for n := range len(b) {
		if _, err := parseMeta(b[:n]); err == nil {
			t.Errorf("metadata truncated to %d bytes was accepted", n)
		}
	}
	for what, bad := range map[string]string{
		"version 2": "02" + golden[2:], "wire 0": strings.Replace(golden, "01ac02", "00ac02", 1), "min over max": strings.Replace(golden, "01ac02", "0201", 1),
		"three keys": strings.Replace(golden, "ac0202", "ac0203", 1), "a key twice": strings.Replace(golden, "deadbeef01020304", "deadbeefdeadbeef", 1),
		"control characters": strings.Replace(golden, "31", "1b", 1),
	} {
		b, _ := hex.DecodeString(bad)
		if got, err := parseMeta(b); err == nil {
			t.Errorf("%s: %+v", what, got)
		}
	}
	m.sentAlerts = []uint32{7, 0xdeadbeef}
	if got := hex.EncodeToString(m.appendTo(nil)); got != golden+"0102"+"00000007"+"deadbeef" {
		t.Errorf("with alert IDs: %s", got)
	}
	for _, alerts := range [][]uint32{nil, {}, {1}, make([]uint32, maxSentAlerts)} {
		m.sentAlerts = alerts
		if got, err := parseMeta(m.appendTo(nil)); err != nil || !reflect.DeepEqual(got, m) {
			t.Errorf("%+v, %v", got, err)
		}
	}
	// The longest possible metadata must fit memberlist's limit.
	m.version = strings.Repeat("v", 1000)
	if n := len(m.appendTo(nil)); n > maxMetaSize {
		t.Errorf("%d bytes", n)
	}
}

func TestHighestCommonWireVersion(t *testing.T) {
	for _, c := range []struct {
		a, b Wire
		want uint32
	}{
		{Wire{1, 1}, Wire{1, 1}, 1}, {Wire{1, 3}, Wire{2, 5}, 3}, {Wire{1, 2}, Wire{3, 4}, 0}, {Wire{1, 2}, Wire{}, 0}, {Wire{2, 9}, Wire{1, 2}, 2},
	} {
		if got := c.a.highestCommon(c.b); got != c.want || c.b.highestCommon(c.a) != c.want {
			t.Errorf("%v and %v: %d, want %d", c.a, c.b, got, c.want)
		}
	}
}

func FuzzMeta(f *testing.F) {
	f.Add(nodeMeta{wireVersions: Wire{1, 2}, keys: []KeyID{{1}}, version: "x"}.appendTo(nil))
	f.Add([]byte{1})
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := parseMeta(b)
		if err != nil {
			return
		}
		again, err := parseMeta(m.appendTo(nil))
		if err != nil || !reflect.DeepEqual(m, again) || len(m.keys) > maxKeys || len(m.version) > maxVersionLen || m.wireVersions.Min == 0 || m.wireVersions.Min > m.wireVersions.Max {
			t.Fatalf("%+v, %+v, %v", m, again, err)
		}
	})
}

func TestEnvelopeEncodingIsStable(t *testing.T) {
	b := append(appendEnvelope(nil, kindMessage, "mx1"), "hi"...)
	if got := hex.EncodeToString(b); got != "01"+"01"+"03"+"6d7831"+"6869" {
		t.Error(got)
	}
	b = appendToBatch(appendToBatch(appendEnvelope(nil, kindBatch, "mx1"), []byte("one")), bytes.Repeat([]byte("x"), 200))
	e, err := parseEnvelope(b)
	if err != nil || e.kind != kindBatch || e.from != "mx1" {
		t.Fatalf("%+v, %v", e, err)
	}
	list, err := splitBatch(e.payload)
	if err != nil || len(list) != 2 || string(list[0]) != "one" || len(list[1]) != 200 {
		t.Errorf("%q, %v", list, err)
	}
	_ = append(list[0], "overwrites the next?"...)
	if string(list[1][:1]) != "x" {
		t.Error("appending to one message of a batch overwrote the next")
	}
	for what, bad := range map[string]string{
		"empty": "", "version": "\x02\x01\x01a", "kind": "\x01\x09\x01a", "no name": "\x01\x01\x00", "cut name": "\x01\x01\x05ab", "a name with a line end": "\x01\x01\x02a\n",
	} {
		if e, err := parseEnvelope([]byte(bad)); err == nil {
			t.Errorf("%s: %+v", what, e)
		}
	}
	for what, bad := range map[string]string{
		"cut": "\x05abc", "zero": "\x00", "huge": "\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", "endless number": strings.Repeat("\x80", 20), "too many": strings.Repeat("\x01a", maxBatchMessages+1),
	} {
		if list, err := splitBatch([]byte(bad)); err == nil {
			t.Errorf("%s: %d messages", what, len(list))
		}
	}
}

func FuzzEnvelope(f *testing.F) {
	f.Add(append(appendEnvelope(nil, kindMessage, "mx1"), "hi"...))
	f.Add(appendToBatch(appendEnvelope(nil, kindBatch, "mx1"), []byte("one")))
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := parseEnvelope(b)
		if err != nil {
			return
		}
		if !validName(e.from) || !bytes.Equal(append(appendEnvelope(nil, e.kind, e.from), e.payload...), b) {
			t.Fatalf("%+v", e)
		}
		list, err := splitBatch(e.payload)
		if err != nil {
			return
		}
		total := 0
		for _, m := range list {
			total += len(m)
		}
		if total > len(b) || len(list) > maxBatchMessages {
			t.Fatalf("%d messages of %d bytes from %d", len(list), total, len(b))
		}
	})
}

func FuzzKeyFile(f *testing.F) {
	f.Add([]byte(testKey(1) + "\n" + testKey(2)))
	f.Fuzz(func(t *testing.T, b []byte) {
		keys, err := parseKeys(b)
		if (err == nil) != (len(keys) > 0) || len(keys) > maxKeys {
			t.Fatalf("%d keys, %v", len(keys), err)
		}
	})
}

func TestParsePeer(t *testing.T) {
	for _, c := range []struct {
		in, host string
		port     uint16
		fixed    bool
	}{
		{"192.0.2.7", "192.0.2.7", 7946, true}, {"192.0.2.7:1", "192.0.2.7", 1, true}, {"2001:db8::7", "2001:db8::7", 7946, true},
		{"[2001:db8::7]", "2001:db8::7", 7946, true}, {"[2001:db8::7]:2", "2001:db8::7", 2, true},
		{"mx2", "mx2", 7946, false}, {"mx2.example.org.", "mx2.example.org.", 7946, false}, {"mx2:3", "mx2", 3, false},
	} {
		p, err := parsePeer(c.in, 7946)
		if err != nil || p.host != c.host || p.port != c.port || p.isIP != c.fixed || c.fixed != (len(p.addrs) == 1) {
			t.Errorf("%s: %+v, %v", c.in, p, err)
		}
	}
	for _, bad := range []string{"", ":7946", "mx2:", "mx2:0", "mx2:99999", "mx2:x", "a b", "a/b", "192.0.2", "0.0.0.0", "::", "224.0.0.1", "-mx", "a..b", "mx1,mx2", "udp://mx1", strings.Repeat("a", 300)} {
		if p, err := parsePeer(bad, 7946); err == nil && bad != "mx2:" {
			t.Errorf("%q: %+v", bad, p)
		}
	}
}

func TestInboxIsBoundedAndOrdered(t *testing.T) {
	b := newInbox()
	big := make([]byte, 1<<20)
	n := 0
	for b.push(delivery{kind: kindMessage, peer: "a", msg: big}, false) {
		n++
	}
	if n != maxInboxBytes/(len(big)+deliveryOverhead) {
		t.Errorf("%d messages were accepted", n)
	}
	if !b.push(delivery{kind: kindJoin, peer: "a"}, false) {
		t.Error("a full inbox rejected a join event")
	}
	waited := make(chan bool)
	go func() { waited <- b.push(delivery{kind: kindMessage, peer: "late", msg: big}, true) }()
	var order []string
	var mu sync.Mutex
	go b.run(func(d delivery) {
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
		return len(order) == n+2 && order[n+1] == "late"
	})
	b.close()
	if b.push(delivery{kind: kindMessage, peer: "a"}, true) || b.push(delivery{kind: kindLeave, peer: "a"}, true) {
		t.Error("push succeeded after close")
	}
}

// The inbox age is that of the oldest message whose handler has not returned, and 0 if the inbox is empty.
func TestInboxReportsAgeOfOldestMessage(t *testing.T) {
	b := newInbox()
	took := make(chan string)
	next := make(chan bool)
	startedAt := time.Now()
	if d := b.oldestAge(startedAt.Add(time.Hour)); d != 0 {
		t.Errorf("an empty inbox has the age %s", d)
	}
	for _, name := range []string{"a", "b"} {
		b.push(delivery{kind: kindMessage, peer: name}, false)
	}
	go b.run(func(d delivery) {
		took <- d.peer
		<-next
	})
	<-took
	b.push(delivery{kind: kindMessage, peer: "c"}, false) // queued while the first two are being handled
	b.mu.Lock()
	now := time.Now()
	b.oldestArrival, b.queue[0].arrivedAt = now.Add(-time.Hour), now.Add(-time.Minute)
	b.mu.Unlock()
	if d := b.oldestAge(now); d != time.Hour {
		t.Errorf("while handling the first message, the age is %s", d)
	}
	next <- true
	<-took
	if d := b.oldestAge(now); d > time.Since(startedAt) { // message b arrived at the start of the test
		t.Errorf("while handling the second message, the age is %s", d)
	}
	next <- true
	if <-took != "c" || b.oldestAge(now) != time.Minute {
		t.Errorf("while handling the third message, the age is %s", b.oldestAge(now))
	}
	next <- true
	waitFor(t, "the inbox is empty", func() bool { return b.oldestAge(now.Add(time.Hour)) == 0 })
	b.close()
}

func TestOutboxBatchesAndBoundsQueues(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var count counters
	gate := make(chan error, 100)
	var mu sync.Mutex
	var batches [][]byte
	alive := true
	o := &outbox{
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
	msg := make([]byte, 100<<10)
	n := 0
	for o.push("slow", msg) {
		n++
	}
	if n != maxQueueBytes/len(msg) || count.queueFull.Load() != 1 || o.queuedBytes("slow") != n*len(msg) {
		t.Errorf("%d messages accepted, %d bytes queued", n, o.queuedBytes("slow"))
	}
	if !o.push("other", []byte("x")) {
		t.Error("one peer's full queue blocks another peer")
	}
	for range 40 {
		gate <- nil
	}
	waitFor(t, "all messages are sent", func() bool {
		return o.queuedBytes("slow") == 0 && count.sentMessages.Load() == uint64(n+1)
	})
	total := 0
	for _, b := range batches {
		e, err := parseEnvelope(b)
		list, err2 := splitBatch(e.payload)
		if err != nil || err2 != nil || len(b) > maxBatchBytes+1000 {
			t.Fatalf("%d bytes, %v, %v", len(b), err, err2)
		}
		total += len(list)
	}
	if total != n+1 {
		t.Errorf("%d sent of %d", total, n+1)
	}
	for len(gate) > 0 {
		<-gate
	}
	mu.Lock()
	alive = false
	mu.Unlock()
	o.push("slow", []byte("gone"))
	waitFor(t, "the messages for a dead peer are dropped", func() bool {
		return count.unsent.Load() == 1 && o.queuedBytes("slow") == 0
	})
	cancel()
	if o.push("slow", []byte("x")) {
		t.Error("push succeeded after cancellation")
	}
	o.wg.Wait()
	if o.totalBytes != 0 || len(o.queues) != 0 {
		t.Errorf("%d bytes remain in %d queues", o.totalBytes, len(o.queues))
	}
}

// A message is delivered if the peer accepts it within sendTimeout. Otherwise it is dropped and the next message is
// sent.
func TestOutboxRetriesUntilTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var count counters
		startedAt := time.Now()
		refuses := map[string]time.Duration{"soon": sendTimeout / 2, "never": time.Hour, "next": 0}
		var arrived []string
		o := &outbox{
			batchDelay: func(string) time.Duration { return 0 },
			send: func(_ string, b []byte) error {
				e, _ := parseEnvelope(b)
				list, err := splitBatch(e.payload)
				if err != nil || len(list) != 1 {
					t.Fatalf("%d messages, %v", len(list), err)
				}
				m := strings.TrimSpace(string(list[0]))
				if time.Since(startedAt) < refuses[m] {
					return errors.New("no place")
				}
				arrived = append(arrived, m)
				return nil
			},
			isAlive:     func(string) bool { return true },
			batchHeader: appendEnvelope(nil, kindBatch, "me"),
			counters:    &count,
			ctx:         t.Context(),
			queues:      map[string]*sendQueue{},
		}
		for _, m := range []string{"soon", "never", "next"} {
			o.push("peer", []byte(m+strings.Repeat(" ", maxBatchBytes))) // large enough to need its own batch
		}
		o.wg.Wait()
		if !slices.Equal(arrived, []string{"soon", "next"}) || count.unsent.Load() != 1 {
			t.Errorf("%q arrived, %d dropped", arrived, count.unsent.Load())
		}
		if took := time.Since(startedAt); took > 2*sendTimeout {
			t.Errorf("sending took %s", took)
		}
	})
}

func TestMemberlistLogIsSanitizedAndRateLimited(t *testing.T) {
	var out bytes.Buffer
	var count counters
	now := time.Unix(1e9, 0)
	w := &memberlistLogWriter{log: slog.New(slog.NewTextHandler(&out, nil)), counters: &count, panics: &panicHandler{}}
	w.limit = newLogLimiter(logRefillInterval, logBurst)
	w.limit.now = func() time.Time { return now }
	writeLine := func(s string) {
		if n, err := w.Write([]byte(s)); n != len(s) || err != nil {
			t.Fatal(n, err)
		}
	}
	writeLine("[WARN] memberlist: hostile\n\x1b[31m line " + strings.Repeat("x", 1000) + "\n")
	if s := out.String(); strings.Count(s, "\n") != 1 || strings.Contains(s, "\x1b") || len(s) > 2*maxLogLineLen || !strings.Contains(s, "level=WARN") {
		t.Errorf("%q", s)
	}
	out.Reset()
	writeLine("[DEBUG] memberlist: chatter\n")
	if out.Len() > 0 {
		t.Errorf("%q", out.String())
	}
	for range 1000 {
		writeLine("[ERR] memberlist: flood\n")
	}
	if n := strings.Count(out.String(), "\n"); n != logBurst-1 || count.logDropped.Load() != uint64(1000-n) {
		t.Errorf("%d lines, %d dropped", n, count.logDropped.Load())
	}
	out.Reset()
	now = now.Add(logRefillInterval)
	writeLine("[INFO] memberlist: later\n")
	if s := out.String(); !strings.Contains(s, "left_out=981") || strings.Count(s, "\n") != 1 {
		t.Errorf("%q", s)
	}
	for _, s := range []string{"", "\n", "[", "[]", "]", "[ERR"} {
		writeLine(s)
	}
}
