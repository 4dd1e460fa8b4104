package check

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/config"
)

func TestListingsThatBlockArePrinted(t *testing.T) {
	for text, want := range map[string]string{
		"dns: {lists: [zen.spamhaus.org]}": "by itself: zen.spamhaus.org DROP (100), zen.spamhaus.org BCL (100)",

		"dns: {lists: [a.example=127.0.0.2*2, bl.spamcop.net]}": "add up to 100: a.example 127.0.0.2 (70), bl.spamcop",

		"{dns: {lists: [bl.spamcop.net]}, weights: {listed: 3}}":       "by itself: bl.spamcop.net SpamCop (120)",
		"dns: {lists: [bl.spamcop.net]}":                               "",
		"dns: {lists: [{zone: zen.spamhaus.org, confirm_only: true}]}": "",
	} {
		cfg, err := config.Parse("test.yaml", []byte(text))
		if err != nil {
			t.Fatal(err)
		}

		var out strings.Builder
		c := &checker{cfg: cfg, out: &out}
		c.printBlockingListings()
		got := strings.Join(strings.Fields(out.String()), " ")
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: output = %q, want %q", text, got, want)
		}
	}
}

func TestCheckClaimsNothingAboutUnknownSettings(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	var out strings.Builder
	c := &checker{cfg: config.Default(), out: &out}

	c.printMTALists(t.Context())
	c.checkGateways(t.Context(), nil)

	if got := out.String(); strings.Contains(got, "none") || strings.Contains(got, "gateway") {
		t.Errorf("without Postfix and domains, check prints %q", got)
	}
}
