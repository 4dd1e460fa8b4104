package gossip

import (
	"encoding/hex"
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

// These are the values for the last argument of UseKey and RemoveKey. Force skips the checks of the other members.
const withoutForce, withForce = false, true

func mustParseKey(t *testing.T, text string) []byte {
	t.Helper()
	key, err := ParseKey(text)
	if err != nil {
		t.Fatalf("ParseKey(%s): %v", text, err)
	}
	return key
}

// addKeyToAll adds a key to each node, and returns its ID.
func addKeyToAll(t *testing.T, key string, nodes ...*testNode) KeyID {
	t.Helper()
	for _, n := range nodes {
		if _, err := n.AddKey(key); err != nil {
			t.Fatalf("%s: AddKey: %v", n.Name(), err)
		}
	}
	return keyID(mustParseKey(t, key))
}

// useKeyWhenAllowed retries UseKey until the node has learned that all members hold the key.
func (n *testNode) useKeyWhenAllowed(id KeyID) {
	n.t.Helper()
	waitFor(n.t, n.Name()+" may use the new key", func() bool { return n.UseKey(id, withoutForce) == nil })
}

// removeKeyWhenAllowed retries RemoveKey until the node has learned that no member uses the key.
func (n *testNode) removeKeyWhenAllowed(id KeyID) {
	n.t.Helper()
	waitFor(n.t, n.Name()+" may remove the old key", func() bool { return n.RemoveKey(id, withoutForce) == nil })
}

func TestKeyFileParsingAndPermissions(t *testing.T) {
	k1, k2, k3 := testKey(1), testKey(2), testKey(3)

	t.Run("valid files", func(t *testing.T) {
		for text, want := range map[string]int{
			k1:                        1,
			k1 + "\n":                 1,
			k1 + "\n" + k2 + "\n":     2,
			" " + k1 + " \r\n\n" + k2: 2,
		} {
			keys, err := parseKeys([]byte(text))
			if err != nil {
				t.Errorf("parseKeys(%q): %v", text, err)
			}
			if len(keys) != want {
				t.Errorf("parseKeys(%q) returned %d keys, want %d", text, len(keys), want)
			}
		}
	})

	t.Run("invalid files", func(t *testing.T) {
		for name, text := range map[string]string{
			"empty":              "",
			"blank lines":        "\n\n",
			"a key twice":        k1 + "\n" + k1,
			"three keys":         k1 + "\n" + k2 + "\n" + k3,
			"a password":         "secret",
			"truncated key":      k1[:20],
			"two keys on a line": k1 + k2,
			"only zero bytes":    "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=",
			"too large":          strings.Repeat("\n", maxKeyFileSize+1),
		} {
			keys, err := parseKeys([]byte(text))
			if !hasHint(err) {
				t.Errorf("%s: parseKeys error = %v, want one with a hint", name, err)
				continue
			}
			if len(keys) != 0 {
				t.Errorf("%s: parseKeys returned %d keys, want none", name, len(keys))
			}
			if strings.Contains(err.Error(), "secret") {
				t.Errorf("%s: parseKeys error = %v, want one that does not reveal the key", name, err)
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
		id := keyID(mustParseKey(t, k2)).String()
		if len(id) != 8 {
			t.Errorf("keyID(%s) = %s, want 8 digits", k2, id)
		}
		if strings.Contains(k2, id) {
			t.Errorf("keyID(%s) = %s, want digits that are not part of the key", k2, id)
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

// wantKeyError checks that a key operation failed with a hint, and that the error contains each of the given strings.
func wantKeyError(t *testing.T, err error, substrings ...string) {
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
	nodes := startClusterWith(t, withoutProbes, clusterKey, "a", "b", "c")
	a, b, c := nodes[0], nodes[1], nodes[2]
	oldID := keyID(mustParseKey(t, clusterKey))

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

	// waitForTraffic waits until each node has delivered several more messages.
	waitForTraffic := func() {
		t.Helper()
		for i := range nodes {
			from := sent[i].Load()
			waitFor(t, "traffic continues", func() bool { return sent[i].Load() > from+5 || t.Failed() })
		}
	}
	waitForTraffic()

	// Add the new key to one node after the other. It cannot be used until all hold it.
	id, err := a.AddKey(replacementKey)
	if err != nil {
		t.Fatalf("AddKey: %v", err)
	}
	again, err := a.AddKey(replacementKey)
	if err != nil || again != id {
		t.Errorf("second AddKey of the same key = %s, %v, want %s, nil", again, err, id)
	}
	_, err = a.AddKey(testKey(90))
	wantKeyError(t, err, "two keys")
	wantKeyError(t, a.UseKey(id, withoutForce), "b, c")
	wantKeyError(t, b.UseKey(id, withoutForce), "not in the keyring")
	wantKeyError(t, a.RemoveKey(oldID, withoutForce), "active key on this node")

	addKeyToAll(t, replacementKey, b)
	waitFor(t, "a sees that b holds the key", func() bool { return slices.Contains(a.member("b").Keys, id.String()) })
	wantKeyError(t, a.UseKey(id, withoutForce), "missing on c")

	addKeyToAll(t, replacementKey, c)
	waitForTraffic()

	// Switch to the new key. The old one cannot be removed while b and c use it.
	a.useKeyWhenAllowed(id)
	waitForTraffic()
	wantKeyError(t, a.RemoveKey(oldID, withoutForce), "b", "c")
	b.useKeyWhenAllowed(id)
	c.useKeyWhenAllowed(id)
	waitForTraffic()

	// Remove the old key.
	a.removeKeyWhenAllowed(oldID)
	waitForTraffic()
	b.removeKeyWhenAllowed(oldID)
	c.removeKeyWhenAllowed(oldID)
	waitForTraffic()

	// Each node has only the new key, and has lost nothing.
	wantKey := mustParseKey(t, replacementKey)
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
	stale := startNode(t, "stale", clusterKey, withPeer(a))
	waitFor(t, "the node with the old key is rejected", func() bool { return a.Counters().Refused > 2 })
	if peers := stale.Peers(); len(peers) != 0 {
		t.Errorf("the node with the old key has the peers %v, want none", peers)
	}
}

func TestPacketsWithRemovedKeyAreRejected(t *testing.T) {
	t.Parallel()
	var rec packetRecorder
	a := startNode(t, "a", clusterKey, func(o *Options) { o.tuning.onPacket = rec.record })
	b := startNode(t, "b", clusterKey, func(o *Options) {
		withoutProbes(o)
		o.Peers = []string{a.Addr().String()}
	})
	waitForMembership(t, a, b)

	for i := range 20 {
		b.Send("a", fmt.Appendf(nil, "message %d", i))
	}
	waitFor(t, "the messages have arrived", func() bool { return a.receivedCount("b: message 19") > 0 })
	recorded := slices.Clip(rec.packets())

	// Replace the key.
	oldID := keyID(mustParseKey(t, clusterKey))
	newID := addKeyToAll(t, replacementKey, a, b)
	a.useKeyWhenAllowed(newID)
	b.useKeyWhenAllowed(newID)
	a.removeKeyWhenAllowed(oldID)
	b.removeKeyWhenAllowed(oldID)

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
	a := startNode(t, "a", clusterKey, func(o *Options) { o.tuning.keyRemovalDelay = time.Hour })
	b := startNodeJoining(t, "b", a)
	waitForMembership(t, a, b)

	old := a.Keys()[0].ID
	id := addKeyToAll(t, replacementKey, a, b)
	a.useKeyWhenAllowed(id)
	b.useKeyWhenAllowed(id)
	waitFor(t, "a sees that b uses the new key", func() bool { return a.member("b").Key == id.String() })

	wantKeyError(t, a.RemoveKey(old, withoutForce), "very recently")
	if err := a.RemoveKey(old, withForce); err != nil {
		t.Errorf("RemoveKey with force = %v, want nil", err)
	}
	waitFor(t, "b sees one key", func() bool { return len(b.member("a").Keys) == 1 })
}

// A key change must not accidentally lock out a member that is down or a peer that was never reached.
func TestKeyRotationWaitsForUnreachableMembers(t *testing.T) {
	t.Parallel()
	const unreachedPeer = "127.66.0.1:1" // nothing listens here
	a := startNode(t, "a", clusterKey, func(o *Options) { o.Peers = []string{unreachedPeer} })
	b := startNodeJoining(t, "b", a)
	waitForMembership(t, a, b)

	// The new key cannot be used, because the unreached peer may not hold it.
	id := addKeyToAll(t, replacementKey, a, b)
	waitFor(t, "b holds the new key", func() bool { return slices.Contains(a.member("b").Keys, id.String()) })
	wantKeyError(t, a.UseKey(id, withoutForce), unreachedPeer)

	b.Close()
	a.reportFailure("b")
	if err := a.UseKey(id, withForce); err != nil {
		t.Fatal(err)
	}

	// b failed while using the old key, and may return with it.
	oldID := a.Keys()[1].ID
	wantKeyError(t, a.RemoveKey(oldID, withoutForce), "b")
}

func TestKeyOperationsFailWithoutEncryption(t *testing.T) {
	a := startNode(t, "a", noKey, nil)

	_, err := a.AddKey(clusterKey)
	wantKeyError(t, err, "no cluster key is configured")
	wantKeyError(t, a.UseKey(KeyID{}, withForce), "no cluster key is configured")
	wantKeyError(t, a.RemoveKey(KeyID{}, withForce), "no cluster key is configured")

	if keys := a.Keys(); len(keys) != 0 {
		t.Errorf("Keys() = %+v, want none", keys)
	}
}

func TestAddKeyFailsIfKeyFileCannotBeWritten(t *testing.T) {
	a := startNode(t, "a", clusterKey, nil)
	if err := os.RemoveAll(filepath.Dir(a.opts.KeyFile)); err != nil {
		t.Fatal(err)
	}

	_, err := a.AddKey(replacementKey)
	wantKeyError(t, err, "write the cluster key")

	if n := len(a.Keys()); n != 1 {
		t.Errorf("after a failed AddKey, Keys() lists %d keys, want 1", n)
	}
	if n := len(a.keyring.GetKeys()); n != 1 {
		t.Errorf("after a failed AddKey, the keyring has %d keys, want 1", n)
	}
}

func FuzzKeyFile(f *testing.F) {
	f.Add([]byte(clusterKey + "\n" + testKey(2)))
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

// Nodes of different releases must derive the same keys. The expected values are HMAC-SHA256 of "mxshield PURPOSE", from
// an independent implementation.
func TestDerivedKeysAreStable(t *testing.T) {
	path := writeKeyFile(t, "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=")
	for purpose, want := range map[string]string{
		"one": "9e22e3614b7dd0a28e783d5ffed214ca7133816de5d3d25fc89cf331828f7d39",
		"two": "609602f9ffdd86355fcb6aaf0efb82e00c2a0e8f42f559f8d4ca4ab5ad130571",
	} {
		keys, err := DeriveKeys(path, purpose)
		if err != nil {
			t.Fatal(err)
		}
		if got := hex.EncodeToString(keys[0]); got != want {
			t.Errorf("the key for %q is %s, want %s", purpose, got, want)
		}
	}
}
