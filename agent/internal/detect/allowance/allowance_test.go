package allowance

import (
	"math"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const day = 24 * time.Hour

var (
	t0     = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	client = netip.MustParsePrefix("192.0.2.7/32")
)

func newTable() *Table {
	table := NewTable(day)
	table.Open(client, 0, t0)
	return table
}

func wantLeft(t *testing.T, table *Table, after time.Duration, want float64) {
	t.Helper()
	if got := table.Get(client, t0.Add(after)).Left; math.Abs(got-want) > 0.01 {
		t.Errorf("after %v, %g misses are left, want %g", after, got, want)
	}
}

func TestAllowanceGrowsUpToMax(t *testing.T) {
	table := newTable()
	wantLeft(t, table, 0, 1000)
	wantLeft(t, table, 36*time.Hour, 1750)
	wantLeft(t, table, 20*day, 3000)
}

// Each of two nodes rejects a recipient before it gets the report of the other.
func TestCostOfTwoRejections(t *testing.T) {
	for name, tt := range map[string]struct {
		Update
		want float64
	}{
		"permanent":  {Update{Recipient: 7, Misses: 1}, 1.1},
		"deferred":   {Update{Recipient: 7, Misses: 1, IsDeferred: true}, 1},
		"bounce":     {Update{Recipient: 7, Misses: 1, IsBounce: true}, 1},
		"not logged": {Update{Misses: 1}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := newTable(), newTable()
			fromA, _ := a.Record(client, tt.Update, t0)
			fromB, _ := b.Record(client, tt.Update, t0)
			a.Merge(client, fromB, t0)
			b.Merge(client, fromA, t0)

			wantLeft(t, a, 0, Initial-tt.want)
			wantLeft(t, b, 0, Initial-tt.want)
		})
	}
}

func TestEachAcceptedRecipientIsOneHit(t *testing.T) {
	message := maillog.Event{Kind: maillog.Delivered}
	recipient := maillog.Event{Kind: maillog.Recipient}
	discarded := maillog.Event{Kind: maillog.SpamReject, RevokesDelivery: true}
	for want, events := range [][]maillog.Event{
		0: {message, discarded},
		1: {message, recipient},
		2: {message, message},
		3: {message, message, recipient, recipient, recipient},
	} {
		var l Ledger
		got := 0
		for _, e := range events {
			got += int(l.CountHits(&e))
		}
		if got != want {
			t.Errorf("%d events make %d hits, want %d", len(events), got, want)
		}
	}
}

func TestLedgerIsRestored(t *testing.T) {
	table := newTable()
	table.Firewall(client, "mx1", day, t0)
	table.Record(client, Update{Recipient: 7, Misses: 1, Traits: VerifiedName}, t0)
	saved := map[string][]byte{shardKey(0): {1, 2, 3}}
	table.Save(func(name string, value []byte) { saved[name] = value })

	restored := NewTable(day)
	if err := restored.Restore(func(name string) []byte { return saved[name] }); err == nil {
		t.Error("Restore accepts a corrupt shard, want an error")
	}
	got, want := restored.Get(client, t0), table.Get(client, t0)
	if got == nil || got.Counts != want.Counts || !got.HasCounted(7) {
		t.Errorf("the restored ledger is %+v, want %+v", got, want)
	}
}

func TestLedgerIsForgotten(t *testing.T) {
	table := newTable()
	table.Firewall(client, "mx1", 3*day, t0)
	table.Record(client, Update{Recipient: 7, Misses: 1}, t0)

	if l := table.Get(client, t0.Add(-day)); l != nil {
		t.Errorf("a day before it was written, the ledger is %+v, want none", l)
	}
	if l := table.Get(client, t0.Add(10*day)); !l.IsHarmless() || l.HasCounted(7) || l.FirewalledUntil != 0 {
		t.Errorf("a week after the block, the ledger is %+v, want it without the earlier misses", l)
	}

	table.Expire(t0.Add(31 * day))
	if l := table.Get(client, t0.Add(31*day)); l != nil {
		t.Errorf("after 31 days, the ledger is %+v, want none", l)
	}
}

func TestFullShardKeepsTheAttacker(t *testing.T) {
	table := newTable()
	table.Record(client, Update{Misses: 900}, t0)
	for i := range 1 << 16 {
		other := netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32)
		if table.shardOf(other) == table.shardOf(client) {
			table.Open(other, 0, t0)
		}
	}

	wantLeft(t, table, 0, 100)
	if got := len(table.shardOf(client).ledgers); got != maxLedgersPerShard {
		t.Errorf("the shard has %d ledgers, want %d", got, maxLedgersPerShard)
	}
}

func TestWireFormatOfReports(t *testing.T) {
	update := Update{Recipient: 0x04030201, Misses: 5, Hits: -1, IsDeferred: true, Traits: Established | SeveralDomains}
	reports := []Report{{client.Addr().As16(), update}}
	want := []byte{10: 255, 255, 192, 0, 2, 7, 1, 2, 3, 4, 5, 0, 255, 255, 0, 1, 0, 5}

	if got := EncodeReports(reports); !slices.Equal(got, want) {
		t.Errorf("EncodeReports = %v, want %v", got, want)
	}
	if got := DecodeReports(append(want, 1, 2, 3)); !slices.Equal(got, reports) {
		t.Errorf("DecodeReports = %v, want %v", got, reports)
	}
}

func TestDrainingQueueIsNotHarmless(t *testing.T) {
	table := newTable()
	table.Record(client, Update{StartsDrain: true}, t0)
	table.Record(client, Update{Misses: drainAllowance - Max}, t0)
	if table.Get(client, t0).IsHarmless() {
		t.Error("IsHarmless = true after 7,000 misses, want false")
	}
}
