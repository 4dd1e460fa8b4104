package daemon

import (
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
)

// TestWrongClockForgetsNobody: an agent starts while the clock is a year ahead. That deletes no account and no known sender, also not from
// the state file. If the clock stands for an hour, it is right, and they are too old.
func TestWrongClockForgetsNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := netip.MustParseAddr("198.18.0.1")
		d := openTrapped(t, t.TempDir())
		e := maillog.Event{Kind: maillog.AuthSuccess, Source: client, Login: []byte("anna"), User: 7, Time: time.Now()}
		d.Accounts.Note(&e, e.Time)
		d.Known.Note(&e, e.Time)
		d.Habits.Sent(&maillog.Outgoing{Writer: maillog.ByLogin, Name: e.Login, Client: client, Time: e.Time, Message: 1, To: 2})
		look := func(d *agent) (accounts int, known, mail bool) {
			now := d.Steady(time.Now())
			return len(d.Accounts.About("anna", now).Accounts), d.Known.Of(client, now).Login, d.Habits.About(now, "anna") != nil
		}
		save := func(d *agent) {
			d.Known.Hurry()
			d.Accounts.Hurry()
			d.Habits.Hurry()
			if err := d.Keeper.Commit(); err != nil {
				t.Fatal(err)
			}
		}
		save(d)
		time.Sleep(365 * 24 * time.Hour)
		for range 2 { // the first one writes what it knows
			d = d.onDisk(t)
			for range 30 {
				time.Sleep(time.Minute / 2)
				now := d.Steady(time.Now())
				d.TickAccounts(now)
				d.TickHabits(now)
			}
			if accounts, known, mail := look(d); accounts != 1 || !known || !mail {
				t.Errorf("while the clock is wrong: %d accounts, known %v, habits %v", accounts, known, mail)
			}
			save(d)
		}
		time.Sleep(time.Hour)
		for range 20 {
			now := d.Steady(time.Now())
			d.TickAccounts(now)
			d.TickHabits(now)
		}
		if accounts, known, mail := look(d); accounts != 0 || known || mail {
			t.Errorf("a year later: %d accounts, known %v, habits %v", accounts, known, mail)
		}
	})
}

// TestPast: at the first start, only what is older than the agent by ten minutes leads to no block, whenever the line is read.
func TestPast(t *testing.T) {
	now := time.Now()
	d := &pipeline.Pipeline{FirstStart: true, Started: now.Add(-time.Hour)}
	for age, want := range map[time.Duration]bool{0: false, 69 * time.Minute: false, 71 * time.Minute: true} {
		if got := d.IsPast(now.Add(-age).UTC().Round(0), now); got != want {
			t.Errorf("%s: %v", age, got)
		}
	}
	if d.IsPast(time.Time{}, now) {
		t.Error("a line without a time is old")
	}
}

// TestRenewWeekly: the state file is copied once a week, also across a restart.
func TestRenewWeekly(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	now := time.Now()
	is := func() os.FileInfo {
		fi, err := os.Stat(d.Config.State)
		if err != nil {
			t.Fatal(err)
		}
		return fi
	}
	for day, want := range []bool{true, false, false, false, false, false, false, true, false} {
		before := is()
		d.Keeper.Renew(now.AddDate(0, 0, day))
		if got := !os.SameFile(before, is()); got != want {
			t.Errorf("day %d: copied %v", day, got)
		}
		if err := d.Keeper.Commit(); err != nil {
			t.Fatal(err)
		}
	}
	for day, want := range map[int]bool{13: false, 15: true} {
		next := d.onDisk(t)
		before, _ := os.Stat(next.Config.State)
		next.Keeper.Renew(now.AddDate(0, 0, day))
		if after, _ := os.Stat(next.Config.State); os.SameFile(before, after) == want {
			t.Errorf("after a restart, day %d: copied %v", day, !want)
		}
	}
}
