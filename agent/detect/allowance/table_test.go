package allowance

import (
	"net/netip"
	"testing"
	"time"
)

// unblock forgets the IPv4 clients in a prefix.
func (t *Table) unblock(prefix string) {
	sourceOf := func(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, 32) }
	t.Forget([]netip.Prefix{netip.MustParsePrefix(prefix)}, sourceOf)
}

func TestWhatDeletesALedger(t *testing.T) {
	for name, tt := range map[string]struct {
		action func(*Table)
		want   bool
	}{
		"unblock":                    {func(t *Table) { t.unblock("192.0.2.7/32") }, true},
		"unblock of a neighbor":      {func(t *Table) { t.unblock("192.0.2.8/32") }, false},
		"unblock of its network":     {func(t *Table) { t.unblock("192.0.2.0/24") }, true},
		"unblock of another network": {func(t *Table) { t.unblock("198.51.100.0/24") }, false},
		"clearing its node":          {func(t *Table) { t.ForgetFirewalledBy("mx1") }, true},
		"clearing another node":      {func(t *Table) { t.ForgetFirewalledBy("mx2") }, false},
	} {
		table := newTable()
		table.Freeze(client, "mx1", day, t0)
		saved := stateFile{}
		table.Save(saved.put)

		tt.action(table)
		table.Save(saved.put)
		if got := saved.restore(t).Get(client, t0) == nil; got != tt.want {
			t.Errorf("%s: the ledger is deleted: %t, want %t", name, got, tt.want)
		}
	}
}

func TestRecipientsAreKeptWhileTheirMissesMatter(t *testing.T) {
	for name, tt := range map[string]struct {
		Update
		want bool
	}{
		"grown back":            {Update{Recipient: 7, Hits: 20, Misses: 10}, false},
		"not yet grown back":    {Update{Recipient: 7, Hits: 4 * PerDay, Misses: 2 * PerDay}, true},
		"more misses than hits": {Update{Recipient: 7, Hits: 1, Misses: 10}, true},
	} {
		table := newTable()
		table.add(tt.Update, 0)
		saved := stateFile{}
		table.Save(saved.put)

		table.Expire(t0.Add(day))
		table.Save(saved.put)
		if got := saved.restore(t).Get(client, t0.Add(day)).HasCounted(7); got != tt.want {
			t.Errorf("%s: after a day, HasCounted = %t, want %t", name, got, tt.want)
		}
	}
}

func TestExpireWorksOnceADay(t *testing.T) {
	table := newTable()
	table.Expire(t0.Add(retention - time.Hour))
	table.Expire(t0.Add(retention + time.Hour))
	if table.Get(client, t0.Add(retention+time.Hour)) == nil {
		t.Error("Expire has deleted a ledger two hours after its last scan, want no scan for a day")
	}
}

func TestTableHoldsAllClientsOfANetwork(t *testing.T) {
	const want = MaxLedgers / 16
	table := NewTable(day)
	a := netip.MustParseAddr("198.18.0.0")
	for range want {
		table.Open(netip.PrefixFrom(a, 32), t0)
		a = a.Next()
	}

	got := 0
	for range table.All() {
		got++
	}
	if got != want {
		t.Errorf("the table has %d ledgers, want %d", got, want)
	}
}
