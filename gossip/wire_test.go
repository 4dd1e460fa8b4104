package gossip

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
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
		t.Errorf("encoded metadata = %s, want %s", got, golden)
	}
	b, _ := hex.DecodeString(golden)
	wantParsedMeta(t, b, m)
	wantParsedMeta(t, slices.Concat(b, []byte("a later field")), m)

	for n := range len(b) {
		if _, err := parseMeta(b[:n]); err == nil {
			t.Errorf("parseMeta of the first %d bytes succeeded, want an error", n)
		}
	}
	for name, invalid := range map[string]string{
		"version 2":          "02" + golden[2:],
		"wire 0":             strings.Replace(golden, "01ac02", "00ac02", 1),
		"min over max":       strings.Replace(golden, "01ac02", "0201", 1),
		"three keys":         strings.Replace(golden, "ac0202", "ac0203", 1),
		"a key twice":        strings.Replace(golden, "deadbeef01020304", "deadbeefdeadbeef", 1),
		"control characters": strings.Replace(golden, "31", "1b", 1),
	} {
		b, _ := hex.DecodeString(invalid)
		if got, err := parseMeta(b); err == nil {
			t.Errorf("%s: parseMeta = %+v, want an error", name, got)
		}
	}

	// Alert IDs are appended.
	m.sentAlerts = []uint32{7, 0xdeadbeef}
	const withAlerts = golden + "0102" + "00000007" + "deadbeef"
	if got := hex.EncodeToString(m.appendTo(nil)); got != withAlerts {
		t.Errorf("encoded metadata with alert IDs = %s, want %s", got, withAlerts)
	}
	for _, alerts := range [][]uint32{nil, {}, {1}, make([]uint32, maxSentAlerts)} {
		m.sentAlerts = alerts
		wantParsedMeta(t, m.appendTo(nil), m)
	}

	// The longest possible metadata must fit memberlist's limit.
	m.version = strings.Repeat("v", 1000)
	if n := len(m.appendTo(nil)); n > maxMetaSize {
		t.Errorf("the longest metadata has %d bytes, want at most %d", n, maxMetaSize)
	}
}

func wantParsedMeta(t *testing.T, encoded []byte, want nodeMeta) {
	t.Helper()
	got, err := parseMeta(encoded)
	if err != nil {
		t.Fatalf("parseMeta(%x): %v", encoded, err)
	}
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(nodeMeta{})); diff != "" {
		t.Errorf("parseMeta(%x) mismatch (-want +got):\n%s", encoded, diff)
	}
}

func TestHighestCommonWireVersion(t *testing.T) {
	for _, tt := range []struct {
		a, b Wire
		want uint32
	}{
		{Wire{1, 1}, Wire{1, 1}, 1},
		{Wire{1, 3}, Wire{2, 5}, 3},
		{Wire{1, 2}, Wire{3, 4}, 0},
		{Wire{1, 2}, Wire{}, 0},
		{Wire{2, 9}, Wire{1, 2}, 2},
	} {
		if got := tt.a.highestCommon(tt.b); got != tt.want {
			t.Errorf("%v.highestCommon(%v) = %d, want %d", tt.a, tt.b, got, tt.want)
		}
		if got := tt.b.highestCommon(tt.a); got != tt.want {
			t.Errorf("%v.highestCommon(%v) = %d, want %d", tt.b, tt.a, got, tt.want)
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

		if len(m.keys) > maxKeys || len(m.version) > maxVersionLen {
			t.Fatalf("parseMeta = %+v, want at most %d keys and %d bytes of version", m, maxKeys, maxVersionLen)
		}
		if wire := m.wireVersions; wire.Min == 0 || wire.Min > wire.Max {
			t.Fatalf("parseMeta returned the wire versions %v, want a valid range", wire)
		}
		wantParsedMeta(t, m.appendTo(nil), m)
	})
}

func TestEnvelopeEncodingIsStable(t *testing.T) {
	b := append(appendEnvelope(nil, kindMessage, "mx1"), "hi"...)
	const golden = "01" + "01" + "03" + "6d7831" + "6869"
	if got := hex.EncodeToString(b); got != golden {
		t.Errorf("encoded envelope = %s, want %s", got, golden)
	}

	// A batch is split into the messages that were appended.
	want := [][]byte{[]byte("one"), bytes.Repeat([]byte("x"), 200)}
	b = appendEnvelope(nil, kindBatch, "mx1")
	for _, msg := range want {
		b = appendToBatch(b, msg)
	}
	env, err := parseEnvelope(b)
	if err != nil {
		t.Fatalf("parseEnvelope(%x): %v", b, err)
	}
	if env.kind != kindBatch || env.from != "mx1" {
		t.Fatalf("parseEnvelope returned kind %d from %q, want kind %d from mx1", env.kind, env.from, kindBatch)
	}
	got, err := splitBatch(env.payload)
	if err != nil {
		t.Fatalf("splitBatch(%x): %v", env.payload, err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Fatalf("splitBatch mismatch (-want +got):\n%s", diff)
	}

	_ = append(got[0], "overwrites the next?"...)
	if got[1][0] != 'x' {
		t.Error("appending to one message of a batch overwrote the next")
	}

	for name, invalid := range map[string]string{
		"empty":               "",
		"unknown version":     "\x02\x01\x01a",
		"unknown kind":        "\x01\x09\x01a",
		"no name":             "\x01\x01\x00",
		"truncated name":      "\x01\x01\x05ab",
		"newline in the name": "\x01\x01\x02a\n",
	} {
		if env, err := parseEnvelope([]byte(invalid)); err == nil {
			t.Errorf("%s: parseEnvelope = %+v, want an error", name, env)
		}
	}
	for name, invalid := range map[string]string{
		"truncated":           "\x05abc",
		"zero length":         "\x00",
		"huge length":         "\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
		"unterminated length": strings.Repeat("\x80", 20),
		"too many messages":   strings.Repeat("\x01a", maxBatchMessages+1),
	} {
		if list, err := splitBatch([]byte(invalid)); err == nil {
			t.Errorf("%s: splitBatch returned %d messages, want an error", name, len(list))
		}
	}
}

func FuzzEnvelope(f *testing.F) {
	f.Add(append(appendEnvelope(nil, kindMessage, "mx1"), "hi"...))
	f.Add(appendToBatch(appendEnvelope(nil, kindBatch, "mx1"), []byte("one")))
	f.Fuzz(func(t *testing.T, b []byte) {
		env, err := parseEnvelope(b)
		if err != nil {
			return
		}
		if !validName(env.from) {
			t.Fatalf("parseEnvelope accepted the invalid name %q", env.from)
		}
		if encoded := append(appendEnvelope(nil, env.kind, env.from), env.payload...); !bytes.Equal(encoded, b) {
			t.Fatalf("the parsed envelope is encoded as %x, want %x", encoded, b)
		}

		list, err := splitBatch(env.payload)
		if err != nil {
			return
		}
		total := 0
		for _, m := range list {
			total += len(m)
		}
		if total > len(b) || len(list) > maxBatchMessages {
			t.Fatalf("splitBatch returned %d messages of %d bytes, want at most %d and %d", len(list), total, maxBatchMessages, len(b))
		}
	})
}

func FuzzKeyFile(f *testing.F) {
	f.Add([]byte(testKey(1) + "\n" + testKey(2)))
	f.Fuzz(func(t *testing.T, b []byte) {
		keys, err := parseKeys(b)
		if err != nil && len(keys) > 0 {
			t.Fatalf("parseKeys returned %d keys with the error %v, want none", len(keys), err)
		}
		if err == nil && (len(keys) == 0 || len(keys) > maxKeys) {
			t.Fatalf("parseKeys returned %d keys, want 1 to %d", len(keys), maxKeys)
		}
	})
}

func TestParsePeer(t *testing.T) {
	for _, tt := range []struct {
		in, host string
		port     uint16
		isIP     bool
	}{
		{"192.0.2.7", "192.0.2.7", 7946, true},
		{"192.0.2.7:1", "192.0.2.7", 1, true},
		{"2001:db8::7", "2001:db8::7", 7946, true},
		{"[2001:db8::7]", "2001:db8::7", 7946, true},
		{"[2001:db8::7]:2", "2001:db8::7", 2, true},
		{"mx2", "mx2", 7946, false},
		{"mx2.example.org.", "mx2.example.org.", 7946, false},
		{"mx2:3", "mx2", 3, false},
		{"mx2:", "mx2", 7946, false},
	} {
		want := &configuredPeer{configText: tt.in, host: tt.host, port: tt.port, isIP: tt.isIP}
		if tt.isIP {
			want.addrs = []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr(tt.host), tt.port)}
		}

		got, err := parsePeer(tt.in, 7946)
		if err != nil {
			t.Errorf("parsePeer(%q): %v", tt.in, err)
			continue
		}
		diff := cmp.Diff(want, got, cmp.AllowUnexported(configuredPeer{}), cmpopts.EquateComparable(netip.AddrPort{}))
		if diff != "" {
			t.Errorf("parsePeer(%q) mismatch (-want +got):\n%s", tt.in, diff)
		}
	}

	for _, invalid := range []string{
		"", ":7946", "mx2:0", "mx2:99999", "mx2:x",
		"192.0.2", "0.0.0.0", "::", "224.0.0.1",
		"a b", "a/b", "-mx", "a..b", "mx1,mx2", "udp://mx1", strings.Repeat("a", 300),
	} {
		if got, err := parsePeer(invalid, 7946); err == nil {
			t.Errorf("parsePeer(%q) = %+v, want an error", invalid, got)
		}
	}
}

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

func TestMemberlistLogIsSanitizedAndRateLimited(t *testing.T) {
	var out bytes.Buffer
	var count counters
	now := time.Unix(1e9, 0)
	w := &memberlistLogWriter{log: slog.New(slog.NewTextHandler(&out, nil)), counters: &count, panics: &panicHandler{}}
	w.limit = newLogLimiter(logRefillInterval, logBurst)
	w.limit.now = func() time.Time { return now }
	writeLine := func(s string) {
		if n, err := w.Write([]byte(s)); n != len(s) || err != nil {
			t.Fatalf("Write(%q) = %d, %v, want %d, nil", s, n, err, len(s))
		}
	}

	writeLine("[WARN] memberlist: hostile\n\x1b[31m line " + strings.Repeat("x", 1000) + "\n")
	line := out.String()
	if strings.Count(line, "\n") != 1 || strings.Contains(line, "\x1b") {
		t.Errorf("logged %q, want one line without control characters", line)
	}
	if len(line) > 2*maxLogLineLen {
		t.Errorf("logged %d bytes, want at most %d", len(line), 2*maxLogLineLen)
	}
	if !strings.Contains(line, "level=WARN") {
		t.Errorf("logged %q, want a warning", line)
	}

	out.Reset()
	writeLine("[DEBUG] memberlist: chatter\n")
	if out.Len() > 0 {
		t.Errorf("logged %q for a debug line, want nothing", out.String())
	}

	for range 1000 {
		writeLine("[ERR] memberlist: flood\n")
	}
	logged := strings.Count(out.String(), "\n")
	if logged != logBurst-1 {
		t.Errorf("logged %d of 1000 lines, want %d", logged, logBurst-1)
	}
	if got := count.logDropped.Load(); got != uint64(1000-logged) {
		t.Errorf("logDropped = %d, want %d", got, 1000-logged)
	}

	out.Reset()
	now = now.Add(logRefillInterval)
	writeLine("[INFO] memberlist: later\n")
	if s := out.String(); !strings.Contains(s, "left_out=981") || strings.Count(s, "\n") != 1 {
		t.Errorf("logged %q after the flood, want one line with left_out=981", s)
	}

	// Malformed lines must not cause a panic.
	for _, s := range []string{"", "\n", "[", "[]", "]", "[ERR"} {
		writeLine(s)
	}
}
