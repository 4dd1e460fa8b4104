package allowance

import (
	"math"
	"testing"
	"time"
)

func TestAllHitsAndMissesDecayAlike(t *testing.T) {
	table := newTable()
	table.add(Update{Recipient: 7, Hits: 2, Misses: 6}, 0)
	table.add(Update{Misses: 8, IsBounce: true}, 0)
	table.add(Update{Recipient: 7, Misses: 10}, 0).Greylisted = 4

	l := table.Get(client, t0.Add(halfLifeDays*day))
	got := [...]float64{l.Hits, l.Greylisted, l.Guesses, l.Bounces, l.Repeats}
	if want := [...]float64{1, 2, 3, 4, 5}; got != want {
		t.Errorf("after a half-life, hits, greylisted, guesses, bounces and repeats are %v, want %v", got, want)
	}
}

func TestClockThatIsSetBackCostsNothing(t *testing.T) {
	table := newTable()
	table.add(Update{Misses: 100}, 0)
	wantUsed(t, table, -30*time.Minute, 100)
}

func TestBacklogIsUsedOnce(t *testing.T) {
	table := newTable()
	table.add(Update{Misses: PerDay}, day)
	wantUsed(t, table, day, 0)

	table.add(Update{Misses: 100}, day)
	wantUsed(t, table, day, 100)
}

func TestAllowanceStaysExceededForADay(t *testing.T) {
	for after, want := range map[time.Duration]bool{23 * time.Hour: true, 25 * time.Hour: false} {
		table := newTable()
		table.add(Update{Misses: Medium + 1, Traits: VerifiedName}, 0)
		if got := table.Get(client, t0.Add(after)).IsExceeded(); got != want {
			t.Errorf("%v after the last miss, IsExceeded = %t, want %t", after, got, want)
		}
	}
}

func TestOnlyAMailServersAllowanceGrowsDuringAFirewall(t *testing.T) {
	for traits, want := range map[Traits]float64{0: Medium, VerifiedName: Medium - PerDay} {
		table := newTable()
		table.add(Update{Misses: Medium}, 0)
		table.Freeze(client, "mx1", 3*day, t0)
		table.add(Update{Traits: traits}, 0)
		wantUsed(t, table, day, want)
	}
}

func TestFewMissesAreLeftAfterAFirewall(t *testing.T) {
	const duration = 12 * time.Hour
	for size, attack := range map[int]Update{
		Small:  {Misses: 2 * Small},
		Medium: {Misses: 2 * Medium, Hits: Medium},
	} {
		table := newTable()
		table.add(attack, 0)
		table.Freeze(client, "mx1", duration, t0)

		l := table.Get(client, t0.Add(duration))
		if left := l.Size() - l.Spent(); math.Round(left) != afterFirewall || l.IsExceeded() {
			t.Errorf("%g of %d misses are left and IsExceeded = %t, want %d and false",
				left, size, l.IsExceeded(), afterFirewall)
		}
	}
}

func TestFirewallEndsGatewayWarning(t *testing.T) {
	table := newTable()
	l := table.Get(client, t0)
	l.WarnedAt = t0.Unix()
	table.Freeze(client, "mx2", day, t0)
	if l.HasWarning() {
		t.Error("a firewalled client has a warning that it is let through, want none")
	}
}

// Its misses add up to more than Medium, but the allowance grows back as fast as it is used.
func TestSenderAtTheDailyRateIsNeverFirewalled(t *testing.T) {
	table := newTable()
	for days := range time.Duration(30) {
		if table.add(Update{Hits: PerDay / 2, Misses: PerDay}, days*day).IsExceeded() {
			t.Fatalf("%d misses a day exceed the allowance on day %d, want them within it", PerDay, days)
		}
	}
}
