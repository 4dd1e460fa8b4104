//go:build linux

package main

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestFloodsAreParsed(t *testing.T) {
	for text, want := range map[string]string{
		"idle/concurrent=3000":               "idle, 4,000 sources, 3,000 concurrent",
		"idle/sources=254":                   "idle, 254 sources, 300 concurrent",
		"backscatter":                        "backscatter, 4,000 sources, 300 concurrent, 95% named",
		"rcpt/gap=1500ms/port=587":           "a valid RCPT every 1.5 s, 4,000 sources, 300 concurrent, port 587",
		"idle/named=20/domains=one":          "idle, 4,000 sources, 300 concurrent, 20% named, one domain",
		"partial/sources=ipv6":               "half a command, ever-new IPv6 sources, 300 concurrent",
		"none/resolver=down":                 "no bots, resolver down",
		"backlog":                            "no bots, 25 Postfix queues of 12 messages, 3 s filter",
		"idle/sources=1/history=9":           "idle, one source, 300 concurrent, 9-day log",
		"idle/sources=200/trials=daily":      "idle, 200 sources, 300 concurrent, daily trials due",
		"none/spoofed=5000":                  "no bots, 5,000 spoofed SYNs/s",
		"dictionary/sources=9/spoofed=10000": "dictionary, 9 sources, 300 concurrent, 10,000 spoofed SYNs/s",
	} {
		floods, err := parseFloods(text)
		if err != nil || len(floods) != 1 {
			t.Errorf("parseFloods(%q) = %v, %v, want one flood", text, floods, err)
			continue
		}
		if got := floods[0].description(); got != want {
			t.Errorf("%q is described as %q, want %q", text, got, want)
		}
	}

	for alias := range floodAliases {
		if _, err := parseFloods(alias); err != nil {
			t.Errorf("parseFloods(%q): %v, want a valid alias", alias, err)
		}
	}
}

func TestInvalidSelectionIsRejected(t *testing.T) {
	for _, tt := range []struct {
		selection selection
		want      string
	}{
		{selection{floods: "tls"}, "unknown kind"},
		{selection{floods: "idle,"}, "unknown kind"},
		{selection{floods: "idle/size=3"}, "no such option"},
		{selection{floods: "idle/sources=0"}, "from 1 to 60000"},
		{selection{floods: "idle/spoofed=100001"}, "from 0 to 100000"},
		{selection{floods: "rcpt/gap=5"}, "positive duration"},
		{selection{floods: "idle/port=465"}, "25 or 587"},
		{selection{floods: "idle/queues=3"}, "such as 3x40"},
		{selection{floods: "idle/queues=65x1"}, "from 1 to 64"},
		{selection{floods: "idle/trials=daily"}, "at most 500 sources"},
		{selection{skip: 25 * time.Second}, "less than 25s"},
		{selection{defenses: "postscreen+old"}, "unknown defense"},
		{selection{servers: "sendmail"}, "postfix or exim"},
		{selection{agents: "/usr/sbin/mxshield-agent"}, "NAME=PATH"},
		{selection{duration: 15 * time.Second}, "from 1m to 1h"},
	} {
		s := tt.selection
		if s.duration == 0 {
			s.duration = time.Minute
		}

		_, _, err := s.cells()
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v: got error %v, want one with %q", s, err, tt.want)
		}
	}
}

func TestSelectionCombinesServersAndDefenses(t *testing.T) {
	s := selection{
		floods:   "idle",
		servers:  "postfix,exim",
		defenses: "fail2ban,mxshield,postscreen+old,container",
		agents:   "old=/opt/agent",
		duration: time.Minute,
	}
	cells, skipped, err := s.cells()
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, c := range cells {
		got = append(got, c.String())
	}
	want := []string{
		"idle, postfix, fail2ban",
		"idle, postfix, mxshield",
		"idle, postfix, postscreen + old",
		"idle, container, mxshield",
		"idle, exim, mxshield",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Fatalf("cells() mismatch (-want +got):\n%s", diff)
	}
	if len(skipped) != 2 {
		t.Errorf("skipped %q, want fail2ban and postscreen with Exim", skipped)
	}
	if d := cells[2].Defense; !d.Postscreen || d.AgentPath != "/opt/agent" {
		t.Errorf("postscreen+old is %+v, want postscreen and /opt/agent", d)
	}
}
