package abusereport

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"time"
)

// TestOneDesk: whoever has many networks cannot make us write to somebody else all day.
func TestOneDesk(t *testing.T) {
	d := NewDiary(nil)
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	got := 0
	for i := range 100 {
		to := []string{"victim@example.net", "Victim@Example.net"}[i%2]
		if d.Note(Sent{Source: netip.MustParseAddr(fmt.Sprintf("198.18.%d.1", i)), To: to, Time: now}) == nil {
			got++
		}
	}
	if got != MostToOne {
		t.Errorf("it got %d mails", got)
	}
	if f := d.Note(Sent{Source: netip.MustParseAddr("198.19.0.1"), To: "desk@example.net", Time: now}); f != nil {
		t.Errorf("another desk gets none: %+v", f)
	}
}

// TestClockWasWrong: what was noted while the clock was years ahead holds for a day, and not for years.
func TestClockWasWrong(t *testing.T) {
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	ahead, source := now.AddDate(5, 0, 0), netip.MustParseAddr("198.18.0.1")
	d := NewDiary(nil)
	d.Note(Sent{Source: source, To: "desk@example.net", Time: ahead})
	saved, _ := d.Save()
	d = NewDiary(saved)
	if d.Full(Sent{Source: source, Time: now}) == nil {
		t.Error("the network gets a second mail")
	}
	if f := d.Full(Sent{Source: source, Time: now.Add(perNetwork)}); f != nil {
		t.Errorf("it gets none for years: %+v", f)
	}

	sent := 0
	o := NewOutbox(receiver(func() error { sent++; return nil }), only(always), nil)
	o.Add(&Notice{Source: source, Due: ahead}, ahead)
	o.Step(t.Context(), ahead)
	o.box.Limit = ahead
	o.Add(&Notice{Source: netip.MustParseAddr("198.18.0.2"), Due: ahead}, ahead)
	for h := range 26 {
		at := now.Add(time.Duration(h) * time.Hour)
		o.Add(&Notice{Source: source, Due: at}, at)
		o.Step(t.Context(), at)
	}
	if sent != 3 {
		t.Errorf("%d reports went out, not 3", sent)
	}

	c, err := NewContacts(func(context.Context, string) ([]string, error) { return nil, errors.New("no answer") }, "mxshield", RegistryURLs, nil)
	if err != nil {
		t.Fatal(err)
	}
	c.keep(Network(source), kept{"desk@example.net", ahead}, ahead)
	if k, ok := c.known(source, now); ok {
		t.Errorf("a contact is kept for years: %+v", k)
	}
}
