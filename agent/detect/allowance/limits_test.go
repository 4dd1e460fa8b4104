package allowance

import (
	"testing"
	"time"
)

func TestWhatExceedsAnAllowance(t *testing.T) {
	for name, tt := range map[string]struct {
		updates                  []Update
		wantUsedUp, wantFirewall bool
	}{
		"mostly misses":            {[]Update{{Hits: Medium, Misses: 2 * Medium}}, true, true},
		"as many hits":             {[]Update{{Hits: 2 * Medium, Misses: 2 * Medium}}, false, false},
		"as many hits, over Large": {[]Update{{Hits: Large, Misses: Large + 1}}, true, false},
		"server without a hit":     {[]Update{{Traits: VerifiedName, Misses: Medium + 1}}, true, false},
		"mostly misses only with its bounces": {wantUsedUp: true, updates: []Update{
			{Hits: 2 * Medium, Misses: 2 * Medium},
			{IsBounce: true, Misses: Medium},
		}},
		"server with hardly a hit among its repeats": {wantUsedUp: true, updates: []Update{
			{Recipient: 7, Misses: 1, Hits: 100, Traits: VerifiedName},
			{Recipient: 7, Misses: 2 * Medium / repeatCost},
		}},
	} {
		table := newTable()
		for _, u := range tt.updates {
			table.add(u, 0)
		}

		l := table.Get(client, t0)
		if l.IsUsedUp() != tt.wantUsedUp || l.MayBeFirewalled() != tt.wantFirewall {
			t.Errorf("%s: IsUsedUp = %t and MayBeFirewalled = %t, want %t and %t",
				name, l.IsUsedUp(), l.MayBeFirewalled(), tt.wantUsedUp, tt.wantFirewall)
		}
	}
}

func TestMailServerWithoutHitsHasMediumSize(t *testing.T) {
	if got := newTable().add(Update{Traits: VerifiedName, Misses: 100}, 0).Size(); got != Medium {
		t.Errorf("Size = %g, want %d", got, Medium)
	}
}

// missEach records a miss for each recipient from first to last.
func (t *Table) missEach(first, last uint32) {
	for r := first; r <= last; r++ {
		t.add(Update{Recipient: r, Misses: 1}, 0)
	}
}

func TestEndOfALongListIsCheapToRepeat(t *testing.T) {
	const last = 2 * PerDay
	table := newTable()
	table.missEach(1, last)
	table.missEach(last, last)
	wantUsed(t, table, 0, last+repeatCost)
}

func TestRepeatsDisplaceNoOtherRecipient(t *testing.T) {
	table := newTable()
	table.missEach(1, MaxRecipients)
	table.missEach(2, 10)
	if !table.Get(client, t0).HasCounted(1) {
		t.Error("the first recipient is forgotten, want a retry of it to be recognized")
	}
}

func TestWhenAClientsPastCountsForIt(t *testing.T) {
	for name, tt := range map[string]struct {
		Update
		after time.Duration
		want  bool
	}{
		"first misses":           {Update{Hits: 100, Misses: 1}, 0, true},
		"later misses":           {Update{Hits: 100, Misses: 2 * fewMisses}, 0, false},
		"later misses, next day": {Update{Hits: 100, Misses: 2 * fewMisses}, day, true},
		"attack, next day":       {Update{Hits: 1, Misses: 2 * fewMisses}, day, false},
	} {
		l := newTable().add(tt.Update, 0)
		l.HistoryAt = t0.Unix()
		if got := l.NeedsHistory(t0.Add(tt.after)); got != tt.want {
			t.Errorf("%s: NeedsHistory = %t, want %t", name, got, tt.want)
		}
	}
}

// The client has a batch of misses, and later a second one that is beyond its allowance.
func TestOnlyTheFirstMessageBeyondTheAllowanceIsAwaited(t *testing.T) {
	for name, tt := range map[string]struct {
		firstMisses uint16
		hasEnded    bool // the message with the first batch
		pause       time.Duration
		want        bool
	}{
		"message goes on":            {2 * Small, false, time.Second, true},
		"message has ended":          {2 * Small, true, time.Second, false},
		"message takes too long":     {2 * Small, false, MessageTime, false},
		"earlier message was within": {1, true, MessageTime, true},
	} {
		table := newTable()
		table.add(Update{Misses: tt.firstMisses}, 0).LastMiss.HasMessageEnded = tt.hasEnded

		l := table.add(Update{Misses: 2 * Small}, tt.pause)
		if got := table.AwaitsHits(l, t0.Add(tt.pause)); got != tt.want {
			t.Errorf("%s: AwaitsHits = %t, want %t", name, got, tt.want)
		}
	}
}
