package block

import (
	"errors"
	"net/netip"
	"testing"
	"time"
)

const (
	translatedClient   = "64:ff9b::c633:6407" // 198.51.100.7
	translatedNeighbor = "64:ff9b::c633:6408"
)

// wantTranslatedScope checks that the table and the kernel agree on a translated address.
func wantTranslatedScope(t *testing.T, tab *Table, s *fakeSink, when, addr string, at time.Time, want Scope) {
	t.Helper()
	a := netip.MustParseAddr(addr)
	decided := tab.Decide(SourceOf(a, SourceBits6), at).Scope
	enforced := s.scope(a, at)
	if decided != want || enforced != want {
		t.Errorf("%s: the table blocks %s for %s and the kernel for %s, want %s", when, addr, decided, enforced, want)
	}
}

func TestTranslatedClientsAreBlockedOneByOne(t *testing.T) {
	tab, s := newTable(t)
	wide := manualBlock("64:ff9b::/32", t0.Add(time.Hour))
	for _, e := range []Entry{wide, autoBlock(translatedClient+"/128", Dictionary, time.Hour, t0)} {
		if _, err := tab.Apply(e, t0); err != nil {
			t.Fatal(err)
		}
	}
	wantTranslatedScope(t, tab, s, "after the blocks", translatedClient, t0, ScopeMX)
	wantTranslatedScope(t, tab, s, "after the blocks", translatedNeighbor, t0, ScopeNone)

	// The last two are 10.0.0.1 and 127.0.0.1.
	for _, p := range []string{"64:ff9b::/96", "64:ff9b::c633:6400/120", "64:ff9b:1::/64", "64:ff9b::a00:1/128", "64:ff9b::7f00:1/128"} {
		_, err := tab.Apply(manualBlock(p, t0.Add(time.Hour)), t0)
		if never := new(NeverError); !errors.As(err, &never) {
			t.Errorf("blocking %s returned %v, want a NeverError", p, err)
		}
	}
}

func TestExemptionsHoldForTranslatedClients(t *testing.T) {
	tab, s := newTable(t)
	if _, err := tab.Apply(autoBlock(translatedClient+"/128", Dictionary, 9*time.Hour, t0), t0); err != nil {
		t.Fatal(err)
	}
	for _, n := range []Never{
		{Prefix: mustPrefix("198.51.100.0/24"), Rule: "config", Config: true},
		{Prefix: mustPrefix("198.51.100.0/24"), Rule: "spf:example.org", Sender: true},
		{Prefix: mustPrefix("64:ff9b::/96"), Rule: "config", Config: true},
		{Prefix: mustPrefix("64:ff9b::/64"), Rule: "config", Config: true},
	} {
		if err := tab.SetNever(append(BuiltinNever(false), n), t0); err != nil {
			t.Fatal(err)
		}
		wantTranslatedScope(t, tab, s, "with an exemption of "+n.Prefix.String(), translatedClient, t0, ScopeNone)
		if err := tab.SetNever(BuiltinNever(false), t0); err != nil {
			t.Fatal(err)
		}
		wantTranslatedScope(t, tab, s, "after its removal", translatedClient, t0, ScopeMX)
	}

	allow := Entry{Prefix: mustPrefix("198.51.100.0/24"), Kind: Allow, Cause: Manual, Until: t0.Add(time.Hour)}
	if _, err := tab.Apply(allow, t0); err != nil {
		t.Fatal(err)
	}
	wantTranslatedScope(t, tab, s, "with an allow", translatedClient, t0, ScopeNone)
	later := t0.Add(2 * time.Hour)
	tab.Expire(later)
	wantTranslatedScope(t, tab, s, "after its expiry", translatedClient, later, ScopeMX)
}
