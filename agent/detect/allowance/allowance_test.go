package allowance

import (
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

const day = 24 * time.Hour

var (
	t0     = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	client = netip.MustParsePrefix("192.0.2.7/32")
)

func newTable() *Table {
	table := NewTable(day)
	table.Open(client, t0)
	return table
}

func (t *Table) add(u Update, after time.Duration) *Ledger {
	t.Record(client, LocalUpdate{Update: u, Addr: client.Addr()}, t0.Add(after))
	return t.Get(client, t0.Add(after))
}

func wantUsed(t *testing.T, table *Table, after time.Duration, want float64) {
	t.Helper()
	if got := table.Get(client, t0.Add(after)).Used; math.Abs(got-want) > 0.01 {
		t.Errorf("after %v, %g misses are used, want %g", after, got, want)
	}
}

func TestSizes(t *testing.T) {
	for name, tt := range map[string]struct {
		Update
		wantFirewall bool
	}{
		"server with hardly a hit": {Update: Update{Traits: VerifiedName, Hits: 100, Misses: 1000}},
		"server with hits":         {Update: Update{Traits: Established, Hits: 1001, Misses: 10_000}},
		"server with bounces":      {Update: Update{Traits: VerifiedName, IsBounce: true, Misses: 10_000}},
		"other with hardly a hit":  {Update{Hits: 5, Misses: 50}, true},
		"other with hits":          {Update{Hits: 101, Misses: 1000}, true},
		"other with bounces":       {Update: Update{IsBounce: true, Misses: 1000}},
	} {
		table := newTable()
		if table.add(tt.Update, 0).IsExceeded() {
			t.Errorf("%s: %d misses exceed the allowance, want them within it", name, tt.Misses)
		}

		table.add(Update{Misses: 1, IsBounce: tt.IsBounce}, 0)
		l := table.Get(client, t0.Add(time.Minute))
		if !l.IsExceeded() || l.MayBeFirewalled() != tt.wantFirewall {
			t.Errorf("%s: after one more miss, IsExceeded = %t and MayBeFirewalled = %t, want true and %t",
				name, l.IsExceeded(), l.MayBeFirewalled(), tt.wantFirewall)
		}
	}
}

func TestRepeatsFirewallNobody(t *testing.T) {
	table := newTable()
	table.add(Update{Recipient: 7, Misses: 1}, 0)
	if l := table.add(Update{Recipient: 7, Misses: 20_000}, 0); !l.IsUsedUp() || l.MayBeFirewalled() {
		t.Errorf("IsUsedUp = %t and MayBeFirewalled = %t, want true and false", l.IsUsedUp(), l.MayBeFirewalled())
	}
}

func TestOnlyAShortListIsCheapToRepeat(t *testing.T) {
	for size, want := range map[uint32]float64{500: 550, 1000: 2000, 4000: 8000} {
		table := newTable()
		for i := range 2 * size {
			table.Record(client, LocalUpdate{Update: Update{Recipient: 1 + i%size, Misses: 1}, IsRepeat: i >= size}, t0)
		}
		wantUsed(t, table, 0, want)
	}
}

func TestAllowanceGrowsBack(t *testing.T) {
	table := newTable()
	table.add(Update{Hits: 500, Misses: 1000}, 0)
	wantUsed(t, table, 36*time.Hour, 250)
	wantUsed(t, table, 20*day, 0)

	table.add(Update{Misses: 100}, 20*day)
	wantUsed(t, table, 20*day, 100)
}

func TestRareMissesNeverAddUpToAFirewall(t *testing.T) {
	table := newTable()
	for days := range time.Duration(365) {
		if table.add(Update{Misses: 3}, days*day).IsExceeded() {
			t.Fatalf("three misses a day exceed the allowance on day %d, want them within it", days)
		}
	}
}

func TestQueueMayDrainAfterItsFirstDelivery(t *testing.T) {
	table := newTable()
	table.add(Update{Misses: 20, Traits: VerifiedName}, 0)
	if table.add(Update{Hits: 1, Misses: 4 * PerDay}, 4*day).IsExceeded() {
		t.Error("the misses of four days without a daily trial exceed the allowance, want them within it")
	}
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
			fromA, _ := a.Record(client, LocalUpdate{Update: tt.Update}, t0)
			fromB, _ := b.Record(client, LocalUpdate{Update: tt.Update}, t0)
			a.Merge(client, fromB, t0)
			b.Merge(client, fromA, t0)

			wantUsed(t, a, 0, tt.want)
			wantUsed(t, b, 0, tt.want)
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

type stateFile map[string][]byte

func (f stateFile) put(name string, value []byte) {
	name = strings.TrimPrefix(name, KeyPrefix)
	f[name] = value
	if value == nil {
		delete(f, name)
	}
}

func (f stateFile) restore(t *testing.T) *Table {
	t.Helper()
	table := NewTable(day)
	if err := table.Restore(f); err != nil {
		t.Fatal(err)
	}
	return table
}

func TestLedgerIsRestored(t *testing.T) {
	table := newTable()
	table.Freeze(client, "mx1", day, t0)
	want := table.add(Update{Recipient: 7, Misses: 1, Traits: VerifiedName}, 0)

	for _, corrupt := range []string{shardKey(0), "192.0.2.8/32"} {
		saved := stateFile{corrupt: {1, 2, 3}}
		table.Touch(client, t0)
		table.CountMessages(nil, 1, t0)
		table.Save(saved.put)

		restored := NewTable(day)
		if err := restored.Restore(saved); err == nil {
			t.Errorf("Restore accepts a corrupt value for %s, want an error", corrupt)
		}
		got := restored.Get(client, t0)
		if got == nil || got.Counts != want.Counts || !got.HasCounted(7) || restored.site != table.site {
			t.Errorf("restored %+v and %+v, want %+v and %+v", got, restored.site, want, table.site)
		}
	}
}

func TestLedgerIsForgotten(t *testing.T) {
	table := newTable()
	table.add(Update{Recipient: 7, Hits: 2, Misses: 1}, 0)
	if l := table.Get(client, t0.Add(-day)); l != nil {
		t.Errorf("a day before it was written, the ledger is %+v, want none", l)
	}

	table.Expire(t0.Add(day))
	if table.Get(client, t0.Add(day)).HasCounted(7) {
		t.Error("the ledger has a recipient after the allowance has grown back, want none")
	}

	table.Expire(t0.Add(31 * day))
	if l := table.Get(client, t0.Add(31*day)); l != nil {
		t.Errorf("after 31 days, the ledger is %+v, want none", l)
	}
}

// fillShard opens twice as many ledgers as the client's shard holds.
func (t *Table) fillShard() {
	for i := range byte(255) {
		a := client.Addr().As4()
		a[2] += i + 1
		a[3] -= 31 * (i + 1)
		t.Open(netip.PrefixFrom(netip.AddrFrom4(a), 32), t0)
	}
}

func TestFullShardKeepsTheAttacker(t *testing.T) {
	table := newTable()
	table.add(Update{Misses: 900}, 0)
	table.fillShard()

	wantUsed(t, table, 0, 900)
	if got := len(table.shardOf(client)); got != maxLedgersPerShard {
		t.Errorf("the shard has %d ledgers, want %d", got, maxLedgersPerShard)
	}
}

func TestSavingAMissCostsNoMoreWithMoreClients(t *testing.T) {
	bytesForMiss := func(table *Table) (n int) {
		table.Save(func(string, []byte) {})
		table.add(Update{Hits: 1, Misses: 1}, 0)
		table.Save(func(name string, value []byte) { n += len(name) + len(value) })
		return n
	}

	full := NewTable(day)
	full.fillShard()
	full.Open(client, t0)
	if got, want := bytesForMiss(full), bytesForMiss(newTable()); got != want || got == 0 {
		t.Errorf("a miss saves %d bytes in a full shard, want %d as in an empty one", got, want)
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

func TestFewMissesOnAPeerAreSavedOnlyAtAStop(t *testing.T) {
	table := newTable()
	table.Merge(client, Update{Misses: 10}, t0)
	saved := stateFile{}
	table.Save(saved.put)
	if len(saved) > 0 {
		t.Errorf("Save has written %d keys, want none", len(saved))
	}

	table.ForceSave()
	table.Save(saved.put)
	wantUsed(t, saved.restore(t), 0, 10)
}

func TestUnblockIsSavedEvenIfTheClientReturnsAtOnce(t *testing.T) {
	table := newTable()
	table.add(Update{Misses: 900}, 0)
	saved := stateFile{}
	table.Save(saved.put)

	table.Forget([]netip.Prefix{client}, func(netip.Addr) netip.Prefix { return client })
	table.Open(client, t0)
	table.Save(saved.put)
	wantUsed(t, saved.restore(t), 0, 0)
}
