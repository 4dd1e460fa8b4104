package score

import (
	"encoding/hex"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestGrounds: what all nodes hear of a block names the same charge, points and rules as the evidence of the one that made it.
func TestGrounds(t *testing.T) {
	for _, c := range []struct {
		name, short, words, reason string
		does                       func(x *server)
	}{
		{"guesses", "00020a", "guesses recipients, 100 points: unknown-recipient 10x +100", "unknown-recipient 10x", func(x *server) {
			x.do(maillog.UnknownRecipient, 11, time.Second)
		}},
		{"listed", "09091300c801", "sends spam, 100 points: listed 1x +100", "listed", func(x *server) {
			x.asked(x.Listed(src, 100, "bl.example.net", x.now))
		}},
		{"relays, and is known elsewhere", "", "is no mail server, 110 points: relay 4x +60, elsewhere 1x +50", "relay 4x, elsewhere", func(x *server) {
			x.do(maillog.RelayDenied, 4, 0)
			x.asked(x.Elsewhere(src, 50, 0, x.now))
		}},
	} {
		x := newServer()
		x.others(300)
		if c.does(x); len(x.blocks) != 1 {
			t.Errorf("%s: %d blocks: %s", c.name, len(x.blocks), x.account())
			continue
		}
		e := &x.blocks[0].Evidence
		e.ListNumbers = []uint16{9}
		g := e.Grounds()
		short := g.Short()
		read, err := ReadGrounds(short)
		if err != nil || read.Words() != c.words || read.Reason() != c.reason || e.Reason() != c.reason {
			t.Errorf("%s: %x is %q (%q, here %q), %v; the sum is %q", c.name, string(short), read.Words(), read.Reason(), e.Reason(), err, e.Charges()[0].Words())
		}
		if c.short != "" && hex.EncodeToString([]byte(short)) != c.short {
			t.Errorf("%s: %x, want %s", c.name, string(short), c.short)
		}
	}
	for want, g := range map[string]Grounds{
		"failed on an account that is guessed from about 300 addresses": {GuessedFrom: 300}, "7 parts of it offend": {Parts: 7},
	} {
		if read, err := ReadGrounds(g.Short()); err != nil || read.Words() != want {
			t.Errorf("%+v: %q, %v", g, read.Words(), err)
		}
	}
}

// TestGroundsAreShort: they fit, whatever led to a block, and what is left out is said.
func TestGroundsAreShort(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		g := Grounds{
			Charge: Charge(rapid.IntRange(0, int(numCharges)-1).Draw(t, "charge")), Points: rapid.IntRange(1, 5000).Draw(t, "points"),
			Before: rapid.IntRange(-5000, 5000).Draw(t, "before"), Lists: rapid.SliceOfN(rapid.Uint16Min(1), 0, maxLists).Draw(t, "lists"),
		}
		for range rapid.IntRange(0, 12).Draw(t, "rules") {
			r := Ground{Rule: Rule(rapid.IntRange(1, int(numRules)-1).Draw(t, "rule")), Times: rapid.IntRange(0, 65535).Draw(t, "times")}
			if r.Points = r.usual(g.Charge); rapid.Bool().Draw(t, "unusual") {
				r.Points = rapid.IntRange(-10_000, 10_000).Draw(t, "of rule")
			}
			g.Rules = append(g.Rules, r)
		}
		short := g.Short()
		read, err := ReadGrounds(short)
		if err != nil || len(short) > block.MaxGrounds {
			t.Fatalf("%x: %v", string(short), err)
		}
		if n := len(read.Rules); read.More != (n < len(g.Rules)) || n < min(1, len(g.Rules)) {
			t.Fatalf("%d of %d rules, more: %v", n, len(g.Rules), read.More)
		} else if g.Rules, g.More = g.Rules[:n], read.More; fmt.Sprint(g) != fmt.Sprint(read) {
			t.Fatalf("%+v became %+v", g, read)
		}
	})
}

// FuzzGrounds: another node may send anything. It becomes neither a crash nor a text of its own.
func FuzzGrounds(f *testing.F) {
	for _, g := range []Grounds{{GuessedFrom: 3}, {Parts: 4}, {Points: 100, Before: -3, Lists: []uint16{1, 40_000}, Rules: []Ground{{unknownRecipient, 10, 100}, {trap, 1, 7}}}} {
		f.Add(string(g.Short()))
	}
	f.Fuzz(func(t *testing.T, s string) {
		if len(s) > block.MaxGrounds {
			return
		}
		g, err := ReadGrounds(block.Grounds(s))
		if err != nil {
			if !reflect.DeepEqual(g, Grounds{}) {
				t.Fatalf("%+v beside an error", g)
			}
			return
		}
		for _, words := range []string{g.Words(), g.Reason()} {
			if strings.Trim(words, "abcdefghijklmnopqrstuvwxyz0123456789-+,: ") != "" || len(words) > 1000 {
				t.Fatalf("%x is %q", s, words)
			}
		}
	})
}
