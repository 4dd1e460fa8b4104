package gossip

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func TestKeyFileParsingAndPermissions(t *testing.T) {
	k1 := testKey(1)
	k2 := testKey(2)
	k3 := testKey(3)
	for _, c := range []struct {
		text string
		keys int
	}{
		{k1, 1}, {k1 + "\n", 1}, {k1 + "\n" + k2 + "\n", 2}, {" " + k1 + " \r\n\n" + k2, 2},
		{"", 0}, {"\n\n", 0}, {k1 + "\n" + k1, 0}, {k1 + "\n" + k2 + "\n" + k3, 0}, {"secret", 0}, {k1[:20], 0}, {k1 + k2, 0},
		{"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=", 0}, {strings.Repeat("\n", maxKeyFileSize+1), 0},
	} {
		keys, err := parseKeys([]byte(c.text))
		if len(keys) != c.keys || (err == nil) != (c.keys > 0) {
			t.Errorf("%.60q: %d keys, %v", c.text, len(keys), err)
		}
		var h interface{ HintText() string }
		if err != nil && (!errors.As(err, &h) || h.HintText() == "" || strings.Contains(err.Error(), "secret")) {
			t.Errorf("%.60q: %v has no hint or reveals the key", c.text, err)
		}
	}
	path := writeKeyFile(t, k1)
	for _, mode := range []os.FileMode{0o644, 0o640, 0o620, 0o604} {
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
		if _, err := readKeys(path); err == nil || !strings.Contains(err.Error(), "accessible to other users") {
			t.Errorf("mode %o: %v", mode, err)
		}
	}
	keys, _ := parseKeys([]byte(k2 + "\n" + k1))
	if err := writeKeys(path, keys); err != nil {
		t.Fatal(err)
	}
	st, err := os.Stat(path)
	if err != nil || st.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", st.Mode(), err)
	}
	if got, err := readKeys(path); err != nil || len(got) != 2 || keyID(got[0]) != keyID(keys[0]) {
		t.Errorf("%v, %v", got, err)
	}
	left, err := filepath.Glob(filepath.Join(filepath.Dir(path), ".*"))
	if err != nil || len(left) > 0 {
		t.Errorf("leftover files: %v", left)
	}
	if _, err := readKeys(filepath.Dir(path)); err == nil {
		t.Error("a directory was accepted as a key file")
	}
	a, b := NewKey(), NewKey()
	if _, err := ParseKey(a); err != nil || a == b {
		t.Errorf("new keys: %v", err)
	}
	if id := keyID(keys[0]).String(); len(id) != 8 || strings.Contains(k2, id) {
		t.Errorf("id %s", id)
	}
}

// expectRejected checks that a key operation failed with a hint, and that the error contains each of the given strings.
func expectRejected(t *testing.T, err error, substrings ...string) {
	t.Helper()
	var h interface{ HintText() string }
	if err == nil || !errors.As(err, &h) || h.HintText() == "" {
		t.Fatalf("got %v, want an error with a hint", err)
	}
	for _, s := range substrings {
		if !strings.Contains(err.Error(), s) {
			t.Errorf("%q does not contain %q", err, s)
		}
	}
}

// The key is rotated while all nodes exchange messages. Every premature step is rejected, and no message is lost.
func TestKeyRotationLosesNoMessages(t *testing.T) {
	nodes := startClusterWithProbeInterval(t, time.Hour, testKey(1), "a", "b", "c")
	a := nodes[0]
	b := nodes[1]
	c := nodes[2]
	old := testKey(1)
	newKey := testKey(50)
	third := testKey(90)
	oldKey, _ := ParseKey(old)
	oldID := keyID(oldKey)

	// Each node sends datagrams and streams to the next one, and waits for each pair to arrive before it sends another.
	stop := make(chan struct{})
	var wg sync.WaitGroup
	var sent [3]atomic.Int64
	for i, n := range nodes {
		peer := nodes[(i+1)%3]
		wg.Add(1)
		go func() {
			defer wg.Done()
			for k := 0; ; k++ {
				select {
				case <-stop:
					return
				default:
				}
				p := fmt.Sprintf("packet %d", k)
				s := fmt.Sprintf("stream %d", k)
				if !n.Send(peer.Name(), []byte(p)) || !n.Stream(peer.Name(), []byte(s)) {
					t.Errorf("%s could not send message %d", n.Name(), k)
					return
				}
				sent[i].Store(int64(k + 1))
				end := time.Now().Add(20 * time.Second)
				for peer.receivedCount(n.Name()+": "+p) == 0 || peer.receivedCount(n.Name()+": "+s) == 0 {
					if time.Now().After(end) {
						t.Errorf("%s: message %d was lost", n.Name(), k)
						return
					}
					time.Sleep(time.Millisecond)
				}
			}
		}()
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

	id, err := a.AddKey(newKey)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := a.AddKey(newKey); err != nil || again != id {
		t.Errorf("adding the key twice: %v", err)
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
	for _, n := range nodes {
		waitFor(t, n.Name()+" may use it", func() bool { return n.UseKey(id, false) == nil })
		if n == a {
			waitForTraffic() // one node uses the new key, and two use the old one
			expectRejected(t, a.RemoveKey(oldID, false), "b", "c")
		}
	}
	waitForTraffic()
	for _, n := range nodes {
		waitFor(t, n.Name()+" may remove the old one", func() bool { return n.RemoveKey(oldID, false) == nil })
		if n == a {
			waitForTraffic()
		}
	}
	waitForTraffic()
	for _, n := range nodes {
		if got, err := readKeys(n.opts.KeyFile); err != nil || len(got) != 1 || keyID(got[0]) != id {
			t.Errorf("%s: key file: %v, %v", n.Name(), got, err)
		}
		if got := n.keyring.GetKeys(); len(got) != 1 || keyID(got[0]) != id {
			t.Errorf("%s: the keyring has %d keys", n.Name(), len(got))
		}
		waitFor(t, n.Name()+" lists one key", func() bool {
			k := n.Keys()
			return len(k) == 1 && k[0].Used && len(k[0].UsedBy) == 3 && len(k[0].Missing) == 0
		})
		if s := n.Counters(); s.Refused+s.Malformed+s.Unsent+s.InboxFull+s.SendErrors > 0 {
			t.Errorf("%s: %+v", n.Name(), s)
		}
	}
	// A node that has only the old key cannot join.
	stale := startNode(t, "stale", old, func(o *Options) { o.Peers = []string{a.Addr().String()} })
	waitFor(t, "the node with the old key is rejected", func() bool { return a.Counters().Refused > 2 })
	if len(stale.Peers()) != 0 {
		t.Error("the old key is still accepted")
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
	recorded := rec.packets()
	recorded = recorded[:len(recorded):len(recorded)]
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
	before := a.Counters().Refused
	for _, p := range recorded {
		a.transport.handlePacket(p, make([]byte, 0, maxUDPPayload), netip.MustParseAddrPort("127.66.6.6:6666"))
	}
	if got := a.Counters().Refused - before; got != uint64(len(recorded)) {
		t.Errorf("%d of %d recorded packets were rejected", got, len(recorded))
	}
}

// The old key cannot be removed while messages encrypted with it may still be in flight.
func TestRemoveKeyWaitsForMessagesInFlight(t *testing.T) {
	t.Parallel()
	nodes := []*testNode{}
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
		if id, err = n.AddKey(testKey(50)); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range nodes {
		waitFor(t, "the new key can be used", func() bool { return n.UseKey(id, false) == nil })
	}
	waitFor(t, "a sees that b uses the new key", func() bool { return a.member("b").Key == id.String() })
	expectRejected(t, a.RemoveKey(old, false), "very recently")
	if err := a.RemoveKey(old, true); err != nil {
		t.Errorf("forced removal: %v", err)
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
	if k := a.Keys(); len(k) != 0 {
		t.Errorf("%+v", k)
	}
}

func TestAddKeyFailsIfKeyFileCannotBeWritten(t *testing.T) {
	a := startNode(t, "a", testKey(1), nil)
	if err := os.RemoveAll(filepath.Dir(a.opts.KeyFile)); err != nil {
		t.Fatal(err)
	}
	_, err := a.AddKey(testKey(50))
	expectRejected(t, err, "write the cluster key")
	if len(a.Keys()) != 1 || len(a.keyring.GetKeys()) != 1 {
		t.Error("the key was added although it could not be saved")
	}
}
