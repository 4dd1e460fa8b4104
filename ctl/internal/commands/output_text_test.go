package commands

import (
	"bytes"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

// A DNSBL from the MTA's config has no points, so the lookup must not mention any.
func TestLookupOmitsPointsOfMTAList(t *testing.T) {
	lookup := &control.Lookup{Threshold: 100, Lists: []control.ListAnswer{{Zone: "bl.example.net", Says: "listed"}}}

	var out bytes.Buffer
	printLookup(newTerminal(&out, &out), lookup)

	wantContains(t, "lookup", out.String(), "bl.example.net: LISTED")
	wantLacks(t, "lookup", out.String(), "point")
}

// The total drop rate is that of the last second, or the sum of the rows if that is higher.
func TestTopTotalIsNotBelowItsRows(t *testing.T) {
	for _, tt := range []struct {
		lastSecond float64
		rows       []control.Talker
		want       string
	}{
		{0, nil, "0"},
		{0, []control.Talker{{Rate: 0.3}}, "0.3"},
		{0, []control.Talker{{Rate: 20}, {Rate: 5}}, "25"},
		{4000, []control.Talker{{Rate: 20}}, "4000"},
	} {
		p := topPage{dropRate: tt.lastSecond, latestResponse: &control.Top{Talkers: tt.rows}}
		if got := p.formatTotalRate(); got != tt.want {
			t.Errorf("total for the rate %g and the rows %+v = %s, want %s", tt.lastSecond, tt.rows, got, tt.want)
		}
	}
}

func TestWhyOmitsCategoriesWithoutPenalties(t *testing.T) {
	why := &control.Why{Known: &control.Evidence{Sums: []control.Sum{
		{Words: "positive", Points: 30},
		{Words: "offset by credit", Points: -35, Before: -45, Rules: []control.Rule{{Points: 10}}},
		{Words: "only credit", Points: -45, Before: -45},
		{Words: "decayed", Points: 0.2, Faded: 9.8, Rules: []control.Rule{{Points: 10}}},
	}}}

	var out bytes.Buffer
	printWhyLong(newTerminal(&out, &out), why)

	wantContains(t, "why --long", out.String(), "\n  now ", "positive", "offset by credit")
	wantLacks(t, "why --long", out.String(), "only credit", "decayed")
}

// Every flag with a value names its placeholder, and every command in the help has a category.
func TestHelpConventions(t *testing.T) {
	// The help prints the placeholder after the flag's name, so a usage text that starts with it would repeat it.
	placeholderInPhrase := regexp.MustCompile("^[a-z][^`]*`[A-Z]+`")
	checkFlags := func(flags []cli.Flag) {
		for _, f := range flags {
			d := f.(cli.DocGenerationFlag)
			if d.TakesValue() && !placeholderInPhrase.MatchString(d.GetUsage()) {
				t.Errorf("--%s: %q has no placeholder inside a phrase", f.Names()[0], d.GetUsage())
			}
		}
	}
	var checkCommands func([]*cli.Command)
	checkCommands = func(commands []*cli.Command) {
		for _, c := range commands {
			checkFlags(c.Flags)
			checkCommands(c.Subcommands)
		}
	}

	app := newTestApp()
	checkFlags(app.Flags)
	checkCommands(app.Commands)

	for _, c := range app.VisibleCommands() {
		if c.Category == "" && c.Name != "manual" && c.Name != "completion" {
			t.Errorf("command %s has no category", c.Name)
		}
	}
}

func TestWhyDoesNotRepeatSummaryAsWarning(t *testing.T) {
	w := &control.Why{
		Words:    "192.0.2.7 would be BLOCKED; filtering is OFF",
		Warnings: []string{"filtering is OFF", "cannot read the block history"},
	}
	w.Headline = w.Words
	w.PassReason = w.Warnings[0]

	for _, printWhy := range []func(*terminal, *control.Why){printWhyShort, printWhyLong} {
		var out bytes.Buffer
		printWhy(newTerminal(&out, &out), w)
		if want := w.Words + "\n  WARNING    cannot read the block history\n"; out.String() != want {
			t.Errorf("why printed %q, want %q", &out, want)
		}
	}
}

func TestDiagnosisShowsTrials(t *testing.T) {
	sender := control.AskSender{
		Prefix:  netip.MustParsePrefix("192.0.2.7/32"),
		Blocked: true,
		Why:     &control.Why{Parole: "the last trial failed"},
	}

	var out strings.Builder
	const long = false
	printDiagnosis(&terminal{out: &out}, &control.Answer{Senders: []control.AskSender{sender}}, long)

	wantContains(t, "diagnosis", out.String(), "trial      192.0.2.7: the last trial failed")
}

func TestWhyLongDoesNotMergeMaskedRecipients(t *testing.T) {
	const rejection = " mx1 postfix/smtpd[7]: 550 5.1.1 <a***@example.org>"
	const first, later = "Dec 28 04:20:35" + rejection, "Dec 28 04:20:36" + rejection
	why := &control.Why{
		Evidence: &control.Evidence{Samples: []string{first, first}},
		Known:    &control.Evidence{Samples: []string{first, first, later}},
	}

	var out bytes.Buffer
	printWhyLong(newTerminal(&out, &out), why)

	for line, want := range map[string]int{first: 2, later: 1} {
		if got := strings.Count(out.String(), line+"\n"); got != want {
			t.Errorf("%q is printed %d times, want %d:\n%s", line, got, want, &out)
		}
	}
}
