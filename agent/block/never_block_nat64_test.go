package block

import (
	"net/netip"
	"testing"
	"time"
)

const (
	translatedClient   = "64:ff9b::c633:6407" // 198.51.100.7
	translatedNeighbor = "64:ff9b::c633:6408"
)

// Behind NAT64, each IPv4 client appears as one address in 64:ff9b::/96. A block of the range around it must not hit
// all of them, and no part of it that is wider than one client, or stands for a private address, can be blocked.
func TestTranslatedClientsAreBlockedOneByOne(t *testing.T) {
	tab, sink := newTable(t)

	mustApply(t, tab, manualBlock("64:ff9b::/32", t0.Add(time.Hour)), t0)
	mustApply(t, tab, autoBlock(translatedClient, Dictionary, time.Hour, t0), t0)
	wantTranslatedScope(t, tab, sink, translatedClient, t0, ScopeMX)
	wantTranslatedScope(t, tab, sink, translatedNeighbor, t0, ScopeNone)

	for _, p := range []string{
		"64:ff9b::/96",
		"64:ff9b::c633:6400/120",
		"64:ff9b:1::/64",
		"64:ff9b::a00:1/128",  // 10.0.0.1
		"64:ff9b::7f00:1/128", // 127.0.0.1
	} {
		_, err := tab.Apply(manualBlock(p, t0.Add(time.Hour)), t0)
		_ = wantErrorAs[*NeverError](t, "a block of "+p, err)
	}
}

// A rule for either form of the address, IPv4 or translated, exempts the client.
func TestExemptionsHoldForTranslatedClients(t *testing.T) {
	tab, sink := newTable(t)
	mustApply(t, tab, autoBlock(translatedClient, Dictionary, 9*time.Hour, t0), t0)

	for _, rule := range []Never{
		{Prefix: mustPrefix("198.51.100.0/24"), Rule: "config", Config: true},
		{Prefix: mustPrefix("198.51.100.0/24"), Rule: "spf:example.org", Sender: true},
		{Prefix: mustPrefix("64:ff9b::/96"), Rule: "config", Config: true},
		{Prefix: mustPrefix("64:ff9b::/64"), Rule: "config", Config: true},
	} {
		t.Run(rule.Rule+" "+rule.Prefix.String(), func(t *testing.T) {
			mustSetNever(t, tab, t0, append(builtinNeverRules(), rule)...)
			wantTranslatedScope(t, tab, sink, translatedClient, t0, ScopeNone)

			mustSetNever(t, tab, t0, builtinNeverRules()...)
			wantTranslatedScope(t, tab, sink, translatedClient, t0, ScopeMX)
		})
	}

	// An allow of the IPv4 network applies until it expires.
	mustApply(t, tab, manualAllow("198.51.100.0/24", t0.Add(time.Hour)), t0)
	wantTranslatedScope(t, tab, sink, translatedClient, t0, ScopeNone)

	later := t0.Add(2 * time.Hour)
	tab.Expire(later)
	wantTranslatedScope(t, tab, sink, translatedClient, later, ScopeMX)
}

// wantTranslatedScope checks that the table and the kernel agree on the source that a translated address counts as.
func wantTranslatedScope(t *testing.T, tab *Table, sink *fakeSink, addr string, now time.Time, want Scope) {
	t.Helper()
	source := SourceOf(netip.MustParseAddr(addr), SourceBits6)
	wantDecidedScope(t, tab, source.String(), now, want)
	wantKernelScope(t, sink, addr, now, want)
}

// TestNAT64PrefixesAreNeverBlocked protects the /64 into which NAT64 maps all IPv4 addresses. Adjacent networks can be
// blocked normally.
func TestNAT64PrefixesAreNeverBlocked(t *testing.T) {
	tab, sink := newTable(t)

	for _, network := range []string{"64:ff9b::", "64:ff9b:1:7::"} {
		_, err := tab.Apply(autoBlock(network+"/64", Dictionary, time.Hour, t0), t0)
		_ = wantErrorAs[*NeverError](t, "a block of "+network+"/64", err)
		wantKernelScope(t, sink, network+"c633:6407", t0, ScopeNone) // 198.51.100.7
	}

	for _, network := range []string{"64:ff9b:0:1::", "64:ff9b:2::"} {
		mustApply(t, tab, autoBlock(network+"/64", Dictionary, time.Hour, t0), t0)
		wantKernelScope(t, sink, network+"1", t0, ScopeMX)
	}
}
