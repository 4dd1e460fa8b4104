package config

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
)

func TestParseResolversAndDNSBLs(t *testing.T) {
	cfg := mustParse(t, `dns:
  resolvers: [127.0.0.1, "[::1]:5353"]
  before_accept: false
  lists:
    - {zone: zen.spamhaus.org}
    - {zone: BL.example.net., codes: {"127.0.0.2": 60, "127.0.0.[4..7]": -30.5}, daily: 500, rate: 3}
    - "bl.example.org=127.0.0.[2..11]*2"
    - psbl.surriel.com
    - {zone: list.example.com, codes: {127.0.0.2: 1}, key_file: /etc/key}
`)

	if got, want := fmt.Sprint(cfg.DNS.Resolvers), "[127.0.0.1:53 [::1]:5353]"; got != want {
		t.Errorf("Resolvers = %s, want %s", got, want)
	}
	lists := cfg.DNS.Lists
	if len(lists) != 5 {
		t.Fatalf("got %d DNSBLs, want 5", len(lists))
	}

	zen, withCodes, withWeight, psbl := &lists[0], &lists[1], &lists[2], &lists[3]

	for _, tt := range []struct {
		list *dnsbl.List
		code string
		want float64
	}{
		// Presets have their own points.
		{zen, "127.0.0.2", 80},
		{zen, "127.0.0.10", 0},
		{zen, "127.0.0.11", 0},
		{zen, "127.0.0.99", 0},
		{psbl, "127.0.0.2", 35},

		{withCodes, "127.0.0.2", 60},
		{withCodes, "127.0.0.5", -30.5},
		{withCodes, "127.0.0.8", 0},

		{withWeight, "127.0.0.11", 2 * dnsbl.PointsPerWeight},
		{withWeight, "127.0.0.12", 0},
	} {
		if got, _ := tt.list.Points([]netip.Addr{netip.MustParseAddr(tt.code)}); got != tt.want {
			t.Errorf("%s of %s: %v points, want %v", tt.code, tt.list.Name, got, tt.want)
		}
	}

	if withCodes.Zone != "bl.example.net" {
		t.Errorf("Zone = %q, want bl.example.net", withCodes.Zone)
	}
	if withCodes.DailyBudget != 500 {
		t.Errorf("DailyBudget = %d, want 500", withCodes.DailyBudget)
	}
	if withCodes.Rate != 3 {
		t.Errorf("Rate = %v, want 3", withCodes.Rate)
	}
}

func TestParseRejectsInvalidDNSSection(t *testing.T) {
	for _, tt := range []struct {
		text string
		line int
		want string
	}{
		{"dns:\n  before_accept: true\n", 2, "no DNSBL to query"},
		{"dns:\n  before_accept: 1\n  lists: []\n", 2, "no DNSBL to query"},
		{"dns:\n  before_accept: soon\n", 2, "expected true, false or a score"},
		{"dns:\n  before_accept: 0\n", 2, "expected true, false or a score"},
		{"dns:\n  before_accept: -60\n", 2, "expected true, false or a score"},
		{"dns:\n  before_accept: .nan\n", 2, "expected true, false or a score"},
		{"dns:\n  before_accept: {from: 60}\n", 2, "expected true, false or a score"},
		// The only list gives 35 points, so a higher threshold could never be reached.
		{"dns:\n  before_accept: true\n  lists: [psbl.surriel.com]\n", 2, "at most 35,"},
		{"dns:\n  before_accept: 36\n  lists: [psbl.surriel.com]\n", 2, "at most 35,"},
		{"dns:\n  resolver: [127.0.0.1]\n", 2, "resolver"},
		{"dns:\n  resolvers: [localhost]\n", 2, "invalid resolver address"},
		{"dns:\n  resolvers: [0.0.0.0]\n", 2, "invalid resolver address"},
		{"dns:\n  resolvers: [127.0.0.1, \"127.0.0.1:53\"]\n", 2, "duplicate"},
		{"dns:\n  lists:\n    - {zone: bl.example.net}\n", 3, "codes is required"},
		{"dns:\n  lists:\n    - zone: bl.example.net\n      codes: {\"192.0.2.1\": 60}\n", 4, "must start with 127"},
		{"dns:\n  lists:\n    - zone: bl.example.net\n      codes: {\"127.0.0.2\": much}\n", 4, "out of range"},
		{"dns:\n  lists:\n    - zone: bl.example.net\n      codes: {\"127.0.0.[2..\": 1}\n",
			4, "missing closing bracket"},
		{"dns:\n  lists:\n    - {zone: zen.spamhaus.org, weight: 3}\n", 3, "unknown"},
		{"dns:\n  lists:\n    - {zone: zen.dq.spamhaus.net}\n", 3, "key_file"},
		{"dns:\n  lists:\n    - zen.spamhaus.org\n    - zen.spamhaus.org\n", 4, "duplicate"},
		{"dns:\n  lists:\n    - zen.spamhaus.org\n    - {zone: xbl.spamhaus.org, codes: {\"127.0.0.4\": 1}}\n",
			4, "is included in"},
		{"dns:\n  lists: [[5]]\n", 2, "expected a string or a mapping"},
		{"dns:\n  lists: [\"bl.example.net*x\"]\n", 2, "invalid weight"},
	} {
		wantErrorAt(t, tt.text, tt.line, tt.want)
	}
}

// Spamhaus serves the same data under a public zone and under one that needs a key.
func TestParseRejectsTwoZonesOfOneList(t *testing.T) {
	const twoZENs = `dns:
  lists:
    - {zone: zen.spamhaus.org}
    - {zone: zen.dq.spamhaus.net, key_file: /etc/key}
`
	wantError(t, twoZENs, "scored twice")
}

func TestKeyInZoneNameIsRejectedAndNotRevealed(t *testing.T) {
	const key = "secretkeyabcdefgh"
	for _, text := range []string{"zone: " + key + ".zen.dq.spamhaus.net", key + ".zen.dq.spamhaus.net=127.0.0.2"} {
		wantErrorWithoutSecret(t, "dns:\n  lists:\n    - "+text+"\n", "secret", key)
	}
}

// parseBeforeAccept returns a config with a block threshold of 90 and the given value of dns.before_accept.
func parseBeforeAccept(t *testing.T, value string) *Config {
	t.Helper()
	return mustParse(t, "block: {threshold: 90}\ndns:\n  before_accept: "+value+"\n  lists: [zen.spamhaus.org]\n")
}

func TestParseBeforeAcceptThreshold(t *testing.T) {
	for _, tt := range []struct {
		value string
		want  float64
	}{
		{"true", 90}, // block.threshold
		{"60", 60},
		{"60.5", 60.5},
	} {
		cfg := parseBeforeAccept(t, tt.value)

		if !cfg.DNS.BeforeAccept {
			t.Errorf("before_accept: %s gives BeforeAccept = false, want true", tt.value)
		}
		if got := cfg.DNS.BeforeAcceptThreshold(cfg.Block.Threshold); got != tt.want {
			t.Errorf("before_accept: %s gives the threshold %v, want %v", tt.value, got, tt.want)
		}
	}

	if parseBeforeAccept(t, "false").DNS.BeforeAccept {
		t.Error("before_accept: false gives BeforeAccept = true, want false")
	}
}
