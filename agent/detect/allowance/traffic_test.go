package allowance

import (
	"math"
	"slices"
	"testing"
	"time"
)

// receiveHourly counts messages of other clients in each of the given hours before t0.
func (t *Table) receiveHourly(messages, hours int) {
	for h := range hours {
		t.CountMessages(nil, messages, t0.Add(time.Duration(h-hours)*time.Hour))
	}
}

func TestUsualMailIsTheDailyAverage(t *testing.T) {
	for hours, want := range map[int]float64{12: 0, 36: 2400, 500: 2400} {
		table := newTable()
		table.receiveHourly(100, hours)
		l := table.Get(client, t0)
		table.StartComparison(l, t0)

		if got := l.Traffic.UsualMail; math.Abs(got-want) > want/20 {
			t.Errorf("after %d hours with 100 messages each, the usual mail is %g, want about %g", hours, got, want)
		}
	}
}

func TestComparisonWithTheSitesMail(t *testing.T) {
	goesOn := Comparison{KnowsUsualMail: true, UsualMailGoesOn: true}
	for name, tt := range map[string]struct {
		usual      int // messages an hour before the attack
		own, other int // messages during the attack
		duration   time.Duration
		want       Comparison
	}{
		"usual mail goes on":     {100, 10, 100, time.Hour, goesOn},
		"usual mail has dropped": {100, 10, 100, day, Comparison{KnowsUsualMail: true}},
		"client has all mail":    {100, 100, 0, time.Hour, Comparison{KnowsUsualMail: true, HasMostMail: true}},
		"too early to tell":      {100, 0, 1, time.Second, Comparison{KnowsUsualMail: true}},
		"little at a large site": {100_000, 0, 100, time.Second, Comparison{KnowsUsualMail: true}},
		"new site":               {0, 10, 100, time.Hour, Comparison{}},
	} {
		table := newTable()
		table.receiveHourly(tt.usual, 48)
		table.StartComparison(table.Get(client, t0), t0)
		l := table.add(Update{Misses: 100}, 0)

		end := t0.Add(tt.duration)
		table.CountMessages(l, tt.own, end)
		table.CountMessages(nil, tt.other, end)
		if got := table.Compare(l, end); got != tt.want {
			t.Errorf("%s: Compare = %+v, want %+v", name, got, tt.want)
		}
	}
}

func TestWhoseMailIsOtherMail(t *testing.T) {
	for name, tt := range map[string]struct {
		Update
		after time.Duration
		want  bool
	}{
		"no misses":             {Update{Hits: 100}, 0, true},
		"recent miss":           {Update{Hits: 100, Misses: 1}, 0, false},
		"earlier miss":          {Update{Hits: 100, Misses: 1}, recentMissTime, true},
		"more misses than hits": {Update{Hits: 1, Misses: 100}, recentMissTime, false},
	} {
		table := newTable()
		table.StartComparison(table.Get(client, t0), t0)
		if got := table.CountMessages(table.add(tt.Update, 0), 1, t0.Add(tt.after)); got != tt.want {
			t.Errorf("%s: CountMessages = %t, want %t", name, got, tt.want)
		}
	}
}

func TestOnlyMailSinceTheAttackBeganIsCompared(t *testing.T) {
	for name, tt := range map[string]struct {
		misses     uint16 // before the other mail
		hasStarted bool
		want       bool
	}{
		"typo":                        {1, true, false},
		"attack":                      {2 * fewMisses, true, true},
		"attack without a comparison": {2 * fewMisses, false, false},
	} {
		table := newTable()
		l := table.Get(client, t0)
		if tt.hasStarted {
			table.StartComparison(l, t0)
		}
		table.add(Update{Misses: tt.misses}, 0)
		table.CountMessages(nil, 100, t0)

		table.StartComparison(l, t0)
		if got := table.hasOtherMail(l); got != tt.want {
			t.Errorf("%s: at the next miss, hasOtherMail = %t, want %t", name, got, tt.want)
		}
	}
}

func TestWhichAttacksAreDirect(t *testing.T) {
	const unknown, direct, filtered = 0, 1, 2
	for name, tt := range map[string]struct {
		domains []uint32
		want    bool
	}{
		"direct domain":  {[]uint32{direct}, true},
		"unknown domain": {[]uint32{unknown}, false},
		"other domain":   {[]uint32{filtered}, false},
		"stray misses":   {slices.Repeat(append(slices.Repeat([]uint32{direct}, 20), filtered), 50), true},
		"both domains":   {slices.Repeat([]uint32{direct, direct, filtered, direct, direct}, 10), false},
	} {
		table := newTable()
		l := table.Get(client, t0)
		table.RecordSite(l, direct, nil) // DNS has not answered yet
		for _, domain := range tt.domains {
			table.RecordSite(l, domain, map[uint32]bool{direct: true})
		}
		if l.Site.IsDirect != tt.want {
			t.Errorf("%s: IsDirect = %t, want %t", name, l.Site.IsDirect, tt.want)
		}
	}
}
