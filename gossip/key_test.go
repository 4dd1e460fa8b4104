package gossip

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestKeyFileParsingAndPermissions(t *testing.T) {
	k1, k2, k3 := testKey(1), testKey(2), testKey(3)

	t.Run("parse", func(t *testing.T) {
		for _, tt := range []struct {
			text string
			keys int // 0 if the text is invalid
		}{
			{k1, 1},
			{k1 + "\n", 1},
			{k1 + "\n" + k2 + "\n", 2},
			{" " + k1 + " \r\n\n" + k2, 2},
			{"", 0},
			{"\n\n", 0},
			{k1 + "\n" + k1, 0},
			{k1 + "\n" + k2 + "\n" + k3, 0},
			{"secret", 0},
			{k1[:20], 0},
			{k1 + k2, 0},
			{"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=", 0},
			{strings.Repeat("\n", maxKeyFileSize+1), 0},
		} {
			keys, err := parseKeys([]byte(tt.text))
			if wantErr := tt.keys == 0; (err != nil) != wantErr {
				t.Errorf("parseKeys(%.60q) error = %v, want an error: %v", tt.text, err, wantErr)
			}
			if len(keys) != tt.keys {
				t.Errorf("parseKeys(%.60q) returned %d keys, want %d", tt.text, len(keys), tt.keys)
			}

			if err == nil {
				continue
			}
			if !hasHint(err) {
				t.Errorf("parseKeys(%.60q) = %v, want an error with a hint", tt.text, err)
			}
			if strings.Contains(err.Error(), "secret") {
				t.Errorf("parseKeys(%.60q) = %v, want an error that does not reveal the key", tt.text, err)
			}
		}
	})

	t.Run("permissions", func(t *testing.T) {
		path := writeKeyFile(t, k1)
		for _, mode := range []os.FileMode{0o644, 0o640, 0o620, 0o604} {
			if err := os.Chmod(path, mode); err != nil {
				t.Fatal(err)
			}
			const want = "accessible to other users"
			if _, err := readKeys(path); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("readKeys with mode %o = %v, want an error containing %q", mode, err, want)
			}
		}

		// Writing the file corrects its mode, and leaves no temporary file.
		keys, _ := parseKeys([]byte(k2 + "\n" + k1))
		if err := writeKeys(path, keys); err != nil {
			t.Fatalf("writeKeys: %v", err)
		}
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if got := info.Mode().Perm(); got != 0o600 {
			t.Errorf("mode after writeKeys = %o, want 600", got)
		}
		wantKeyFile(t, path, keys...)

		dir := filepath.Dir(path)
		hidden, err := filepath.Glob(filepath.Join(dir, ".*"))
		if err != nil {
			t.Fatal(err)
		}
		if len(hidden) > 0 {
			t.Errorf("writeKeys left the files %v, want none", hidden)
		}

		if _, err := readKeys(dir); err == nil {
			t.Error("readKeys of a directory succeeded, want an error")
		}
	})

	t.Run("new key", func(t *testing.T) {
		a, b := NewKey(), NewKey()
		if _, err := ParseKey(a); err != nil {
			t.Errorf("ParseKey(NewKey()): %v", err)
		}
		if a == b {
			t.Errorf("NewKey() returned %s twice, want different keys", a)
		}
	})

	t.Run("key ID", func(t *testing.T) {
		key, _ := ParseKey(k2)
		if id := keyID(key).String(); len(id) != 8 || strings.Contains(k2, id) {
			t.Errorf("keyID(%s) = %s, want 8 digits that are not part of the key", k2, id)
		}
	})
}

func wantKeyFile(t *testing.T, path string, want ...[]byte) {
	t.Helper()
	got, err := readKeys(path)
	if err != nil {
		t.Fatalf("readKeys(%s): %v", path, err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("readKeys(%s) mismatch (-want +got):\n%s", path, diff)
	}
}

func hasHint(err error) bool {
	var hinted interface{ HintText() string }
	return errors.As(err, &hinted) && hinted.HintText() != ""
}

// expectRejected checks that a key operation failed with a hint, and that the error contains each of the given strings.
func expectRejected(t *testing.T, err error, substrings ...string) {
	t.Helper()
	if !hasHint(err) {
		t.Fatalf("got %v, want an error with a hint", err)
	}
	for _, s := range substrings {
		if !strings.Contains(err.Error(), s) {
			t.Errorf("got the error %q, want it to contain %q", err, s)
		}
	}
}

// sendUntilStopped sends pairs of a datagram and a stream message, and counts them in sent. It waits for each pair to
// arrive before it sends another.
func sendUntilStopped(t *testing.T, from, to *testNode, sent *atomic.Int64, stop <-chan struct{}) {
	for i := 0; ; i++ {
		select {
		case <-stop:
			return
		default:
		}

		packet := fmt.Sprintf("packet %d", i)
		stream := fmt.Sprintf("stream %d", i)
		if !from.Send(to.Name(), []byte(packet)) || !from.Stream(to.Name(), []byte(stream)) {
			t.Errorf("%s could not send message %d", from.Name(), i)
			return
		}
		sent.Add(1)

		deadline := time.Now().Add(20 * time.Second)
		for to.receivedCount(from.Name()+": "+packet) == 0 || to.receivedCount(from.Name()+": "+stream) == 0 {
			if time.Now().After(deadline) {
				t.Errorf("%s: message %d was lost", from.Name(), i)
				return
			}
			time.Sleep(time.Millisecond)
		}
	}
}

// The key is rotated while all nodes exchange messages. Every premature step is rejected, and no message is lost.
func TestKeyRotationLosesNoMessages(t *testing.T) {
	nodes := startClusterWithProbeInterval(t, time.Hour, testKey(1), "a", "b", "c")
	a, b, c := nodes[0], nodes[1], nodes[2]
	old := testKey(1)
	newKey := testKey(50)
	third := testKey(90)
	oldKey, _ := ParseKey(old)
	oldID := keyID(oldKey)

	// Each node keeps sending to the next one.
	stop := make(chan struct{})
	var wg sync.WaitGroup
	var sent [3]atomic.Int64
	for i, n := range nodes {
		peer := nodes[(i+1)%3]
		wg.Go(func() { sendUntilStopped(t, n, peer, &sent[i], stop) })
	}
	defer wg.Wait()
	defer close(stop)

	waitForTraffic := func() {
		t.Helper()
		for i := range nodes {
			from := sent[i].Load()
			waitFor(t, "traffic continues", func() bool { return sent[i].Load() > from+5 || t.Failed() })
		}
	}
	waitForTraffic()

	// Add the new key to one node after the other. It cannot be used until all hold it.
	id, err := a.AddKey(newKey)
	if err != nil {
		t.Fatalf("AddKey: %v", err)
	}
	if again, err := a.AddKey(newKey); err != nil || again != id {
		t.Errorf("second AddKey of the same key = %s, %v, want %s, nil", again, err, id)
	}
	_, err = a.AddKey(third)
	expectRejected(t, err, "two keys")
	expectRejected(t, a.UseKey(id, false), "b, c")
	expectRejected(t, b.UseKey(id, false), "not in the keyring")
	expectRejected(t, a.RemoveKey(oldID, false), "active key on this node")

	if _, err := b.AddKey(newKey); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "a sees that b holds the key", func() bool { return slices.Contains(a.member("b").Keys, id.String()) })
	expectRejected(t, a.UseKey(id, false), "missing on c")

	if _, err := c.AddKey(newKey); err != nil {
		t.Fatal(err)
	}
	waitForTraffic()

	// Switch to the new key.
	for _, n := range nodes {
		waitFor(t, n.Name()+" may use it", func() bool { return n.UseKey(id, false) == nil })
		if n == a {
			waitForTraffic() // one node uses the new key, and two use the old one
			expectRejected(t, a.RemoveKey(oldID, false), "b", "c")
		}
	}
	waitForTraffic()

	// Remove the old key.
	for _, n := range nodes {
		waitFor(t, n.Name()+" may remove the old one", func() bool { return n.RemoveKey(oldID, false) == nil })
		if n == a {
			waitForTraffic()
		}
	}
	waitForTraffic()

	// Each node has only the new key, and has lost nothing.
	wantKey, _ := ParseKey(newKey)
	for _, n := range nodes {
		wantKeyFile(t, n.opts.KeyFile, wantKey)
		if diff := cmp.Diff([][]byte{wantKey}, n.keyring.GetKeys()); diff != "" {
			t.Errorf("%s: keyring mismatch (-want +got):\n%s", n.Name(), diff)
		}
		waitFor(t, n.Name()+" lists one key", func() bool {
			k := n.Keys()
			return len(k) == 1 && k[0].Used && len(k[0].UsedBy) == 3 && len(k[0].Missing) == 0
		})
		if s := n.Counters(); s.Refused+s.Malformed+s.Unsent+s.InboxFull+s.SendErrors > 0 {
			t.Errorf("%s: Counters() = %+v, want no rejected or lost messages", n.Name(), s)
		}
	}

	// A node that has only the old key cannot join.
	stale := startNode(t, "stale", old, func(o *Options) { o.Peers = []string{a.Addr().String()} })
	waitFor(t, "the node with the old key is rejected", func() bool { return a.Counters().Refused > 2 })
	if peers := stale.Peers(); len(peers) != 0 {
		t.Errorf("the node with the old key has the peers %v, want none", peers)
	}
}

func TestPacketsWithRemovedKeyAreRejected(t *testing.T) {
	t.Parallel()
	var rec packetRecorder
	a := startNode(t, "a", testKey(1), func(o *Options) { o.tuning.onPacket = rec.record })
	b := startNodeJoining(t, "b", a)
	waitForMembership(t, a, b)

	for i := range 20 {
		b.Send("a", fmt.Appendf(nil, "message %d", i))
	}
	waitFor(t, "the messages have arrived", func() bool { return a.receivedCount("b: message 19") > 0 })
	recorded := slices.Clip(rec.packets())

	// Replace the key.
	oldKey, _ := ParseKey(testKey(1))
	for _, n := range []*testNode{a, b} {
		if _, err := n.AddKey(testKey(50)); err != nil {
			t.Fatal(err)
		}
	}
	key, _ := ParseKey(testKey(50))
	for _, n := range []*testNode{a, b} {
		waitFor(t, n.Name()+" may use it", func() bool { return n.UseKey(keyID(key), false) == nil })
	}
	for _, n := range []*testNode{a, b} {
		waitFor(t, n.Name()+" may remove the old one", func() bool { return n.RemoveKey(keyID(oldKey), false) == nil })
	}

	// Replay the packets that were encrypted with the old key.
	before := a.Counters().Refused
	for _, p := range recorded {
		a.injectPacket(p)
	}
	if got := a.Counters().Refused - before; got != uint64(len(recorded)) {
		t.Errorf("%d of %d recorded packets were rejected, want all", got, len(recorded))
	}
}

// The old key cannot be removed while messages encrypted with it may still be in flight.
func TestRemoveKeyWaitsForMessagesInFlight(t *testing.T) {
	t.Parallel()
	var nodes []*testNode
	for _, name := range []string{"a", "b"} {
		nodes = append(nodes, startNode(t, name, testKey(1), func(o *Options) {
			o.tuning.keyRemovalDelay = time.Hour
			if len(nodes) > 0 {
				o.Peers = []string{nodes[0].Addr().String()}
			}
		}))
	}
	waitForMembership(t, nodes...)

	a, b := nodes[0], nodes[1]
	old := a.Keys()[0].ID
	var id KeyID
	for _, n := range nodes {
		var err error
		id, err = n.AddKey(testKey(50))
		if err != nil {
			t.Fatal(err)
		}
	}

	for _, n := range nodes {
		waitFor(t, "the new key can be used", func() bool { return n.UseKey(id, false) == nil })
	}
	waitFor(t, "a sees that b uses the new key", func() bool { return a.member("b").Key == id.String() })

	expectRejected(t, a.RemoveKey(old, false), "very recently")
	if err := a.RemoveKey(old, true); err != nil {
		t.Errorf("RemoveKey with force = %v, want nil", err)
	}
	waitFor(t, "b sees one key", func() bool { return len(b.member("a").Keys) == 1 })
}

// A key change must not accidentally lock out a member that is down or a peer that was never reached.
func TestKeyRotationWaitsForUnreachableMembers(t *testing.T) {
	t.Parallel()
	a := startNode(t, "a", testKey(1), func(o *Options) { o.Peers = []string{"127.66.0.1:1"} })
	b := startNodeJoining(t, "b", a)
	waitForMembership(t, a, b)

	for _, n := range []*testNode{a, b} {
		if _, err := n.AddKey(testKey(50)); err != nil {
			t.Fatal(err)
		}
	}

	key, _ := ParseKey(testKey(50))
	id := keyID(key)
	waitFor(t, "b holds the new key", func() bool { return slices.Contains(a.member("b").Keys, id.String()) })
	expectRejected(t, a.UseKey(id, false), "127.66.0.1:1")

	b.Close()
	waitFor(t, "b is marked as failed", func() bool { return a.member("b").State == Failed })
	if err := a.UseKey(id, true); err != nil {
		t.Fatal(err)
	}
	// b failed while using the old key, and may return with it.
	expectRejected(t, a.RemoveKey(a.Keys()[1].ID, false), "b")
}

func TestKeyOperationsFailWithoutEncryption(t *testing.T) {
	a := startNode(t, "a", "", nil)

	_, err := a.AddKey(testKey(1))
	expectRejected(t, err, "no cluster key is configured")
	expectRejected(t, a.UseKey(KeyID{}, true), "no cluster key is configured")
	expectRejected(t, a.RemoveKey(KeyID{}, true), "no cluster key is configured")

	if keys := a.Keys(); len(keys) != 0 {
		t.Errorf("Keys() = %+v, want none", keys)
	}
}

func TestAddKeyFailsIfKeyFileCannotBeWritten(t *testing.T) {
	a := startNode(t, "a", testKey(1), nil)
	if err := os.RemoveAll(filepath.Dir(a.opts.KeyFile)); err != nil {
		t.Fatal(err)
	}

	_, err := a.AddKey(testKey(50))
	expectRejected(t, err, "write the cluster key")

	if n := len(a.Keys()); n != 1 {
		t.Errorf("after a failed AddKey, Keys() lists %d keys, want 1", n)
	}
	if n := len(a.keyring.GetKeys()); n != 1 {
		t.Errorf("after a failed AddKey, the keyring has %d keys, want 1", n)
	}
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
