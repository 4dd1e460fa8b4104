package known

import (
	"net/netip"
	"testing"
	"time"
)

// The next start derives no senders if it finds any shard, so the first one must save them all at once.
func TestMigrateSavesAllSenders(t *testing.T) {
	now := time.Date(2026, 12, 18, 12, 0, 0, 0, time.UTC)
	var senders []netip.Addr
	for i := range byte(10 * maxShardsPerSave) {
		senders = append(senders, netip.AddrFrom4([4]byte{198, 18, i, 1}))
	}
	eachSender := func(visit func(netip.Addr, uint32, time.Time)) {
		for _, a := range senders {
			visit(a, minMailDays, now)
		}
	}

	saved := map[string][]byte{}
	New(seed).Migrate(eachSender, func(name string, val []byte) { saved[name] = val }, now)

	restored := New(seed)
	if _, err := restored.Restore(func(name string) []byte { return saved[name] }, now); err != nil {
		t.Fatalf("Restore: %v", err)
	}
	for _, a := range senders {
		if !restored.Lookup(a, now).Known() {
			t.Errorf("after a restart, %s is unknown, want a known sender", a)
		}
	}
}
