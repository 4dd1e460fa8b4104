package dnsbl

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

func TestPatternMatchesReturnCodes(t *testing.T) {
	for _, tt := range []struct{ pattern, listed, other string }{
		{"127.0.0.2", "127.0.0.2", "127.0.0.3 127.0.1.2 ::ffff:127.0.0.2"},
		{"127.0.0.[2..11]", "127.0.0.2 127.0.0.11", "127.0.0.1 127.0.0.12"},
		{"127.0.[1;3].[0..3;7]", "127.0.1.0 127.0.3.7", "127.0.2.0 127.0.1.4"},
		{"127.[0..255].[0..255].[0..255]", "127.255.255.255", "128.0.0.1"},
	} {
		p, err := ParsePattern(tt.pattern)
		if err != nil {
			t.Errorf("ParsePattern(%q): %v", tt.pattern, err)
			continue
		}

		for _, a := range strings.Fields(tt.listed) {
			if !p.Match(addr(a)) {
				t.Errorf("%s does not match %s, want a match", tt.pattern, a)
			}
		}
		for _, a := range strings.Fields(tt.other) {
			if p.Match(addr(a)) {
				t.Errorf("%s matches %s, want no match", tt.pattern, a)
			}
		}
	}
}

func TestParsePatternRejectsInvalidPatterns(t *testing.T) {
	for _, s := range []string{
		"", "127", "127.0.0", "127.0.0.2.3", "127.0.0.256", "127.0.0.[2..", "127.0.0.[]", "127.0.0.[5..2]",
		"127.0.0.[1;]", "127.0.0.-1", "1.2.3.4", "[126..127].0.0.2", "127.0.0.2 ", "127.0.0.+2", "127.0.0.[2..3..4]",
		strings.Repeat("1", 600),
	} {
		if _, err := ParsePattern(s); err == nil {
			t.Errorf("ParsePattern(%.40q) succeeded, want an error", s)
		}
	}
}

// A site has the syntax of postscreen_dnsbl_sites: zone=filter*weight. Each unit of weight is worth PointsPerWeight.
// Without a filter or a weight, a preset has its own points.
func TestParseSiteAppliesFilterAndWeight(t *testing.T) {
	for _, tt := range []struct {
		text, code string
		want       float64
	}{
		{"bl.example.net", "127.0.0.2", PointsPerWeight},
		{"bl.example.net", "127.255.255.254", 0}, // an error code
		{"bl.example.net*3", "127.9.9.9", 3 * PointsPerWeight},
		{"bl.example.net=127.0.0.[2..11]*3", "127.0.0.11", 3 * PointsPerWeight},
		{"bl.example.net=127.0.0.[2..11]*3", "127.0.0.12", 0},
		{"wl.example.net=127.0.[0..255].3*-2", "127.0.9.3", -2 * PointsPerWeight},
		{"zen.spamhaus.org", "127.0.0.10", 0},                                // PBL
		{"zen.spamhaus.org", "127.0.0.4", 60},                                // XBL
		{"zen.spamhaus.org=127.0.0.[10..11]", "127.0.0.10", PointsPerWeight}, // PBL, with an explicit filter
	} {
		list, err := ParseSite(tt.text)
		if err != nil {
			t.Errorf("ParseSite(%q): %v", tt.text, err)
			continue
		}

		if got, _ := list.Points([]netip.Addr{addr(tt.code)}); got != tt.want {
			t.Errorf("%s: %s counts %v, want %v", tt.text, tt.code, got, tt.want)
		}
	}
}

func TestParseSiteRejectsInvalidSites(t *testing.T) {
	for _, s := range []string{
		"", "example", "bl.example.net*", "bl.example.net*0", "bl.example.net*1.5", "bl.example.net*99",
		"bl.example.net=", "bl..net", "bl.exa mple.net", strings.Repeat("a.", 600),
	} {
		if list, err := ParseSite(s); err == nil {
			t.Errorf("ParseSite(%.40q) returned the zone %q, want an error", s, list.Zone)
		}
	}
}

func mustNewList(t *testing.T, zone string) *List {
	t.Helper()
	list, err := NewList(zone)
	if err != nil {
		t.Fatalf("NewList(%q): %v", zone, err)
	}
	return &list
}

// classify returns "e" if code is an error code of the list, and otherwise the sign of its points: "+", "-" or "0".
func classify(list *List, code netip.Addr) string {
	_, _, isError := list.ErrorCode(code)
	points, _ := list.Points([]netip.Addr{code})
	switch {
	case isError:
		return "e"
	case points > 0:
		return "+"
	case points < 0:
		return "-"
	}
	return "0"
}

// Every preset must treat the usual error codes as errors, with a hint, unless the list uses them as answers.
func TestPresetReturnCodes(t *testing.T) {
	usualErrors := []string{
		"127.255.255.250", "127.255.255.251", "127.255.255.252", "127.255.255.253", "127.255.255.254",
		"127.255.255.255", "127.0.0.255", "127.0.1.255", "127.0.2.255", "127.0.0.1",
	}
	validAnswers := map[string][]string{
		"dnsbl.dronebl.org":             {"127.0.0.1", "127.0.0.255"},
		"hostkarma.junkemailfilter.com": {"127.0.0.1"},
		"bl.score.senderscore.com":      {"127.0.0.1"},
	}
	for _, name := range Presets() {
		list := mustNewList(t, name)
		for _, code := range usualErrors {
			_, hint, isError := list.ErrorCode(addr(code))
			if want := !slices.Contains(validAnswers[name], code); isError != want {
				t.Errorf("%s: %s is an error code: %t, want %t", name, code, isError, want)
			}
			if isError && hint == "" {
				t.Errorf("%s: the error code %s has no hint, want one", name, code)
			}
		}
	}
}

func TestPresetsCountNoCodeTwice(t *testing.T) {
	for _, name := range Presets() {
		list := mustNewList(t, name)
		for lastByte := range 256 {
			answer := netip.AddrFrom4([4]byte{127, 0, 0, byte(lastByte)})
			matches := 0
			for i := range list.Codes {
				if list.Codes[i].Pattern.Match(answer) {
					matches++
				}
			}
			if matches > 1 {
				t.Errorf("%s: %s matches %d codes, want at most one", name, answer, matches)
			}
		}
	}
}

// The sign of each code must match the list's documentation (docs.spamhaus.com zones; mailspike.org; dnswl.org;
// dronebl.org/classes).
func TestPresetCodesHaveDocumentedSign(t *testing.T) {
	// An item is the end of a return code and its class: "2:+" means that 127.0.0.2 adds points, "4.85:-" that
	// 127.0.4.85 subtracts points, "0" that a code has none, and "e" that it is an error.
	for name, want := range map[string]string{
		"zen.spamhaus.org":       "1:e 2:+ 3:+ 4:+ 5:0 7:0 9:+ 10:0 11:0 30:+ 255:e",
		"zen.dq.spamhaus.net":    "2:+ 3:+ 4:+ 9:+ 10:0 11:0 30:+",
		"authbl.dq.spamhaus.net": "20:+ 2:0",
		"bl.spamcop.net":         "2:+ 3:0",
		"psbl.surriel.com":       "2:+",
		"b.barracudacentral.org": "2:+",
		"dnsbl-1.uceprotect.net": "2:+",
		"bl.blocklist.de":        "2:+ 15:+ 22:+",
		"rep.mailspike.net":      "10:+ 11:+ 12:+ 13:0 14:0 15:0 16:0 17:- 18:- 19:- 20:-",
		"dnsbl.dronebl.org":      "1:0 3:+ 5:0 8:+ 9:+ 13:+ 14:0 255:0",
		"list.dnswl.org":         "0.255:e 2.0:0 2.1:- 5.2:- 10.0:0 10.3:e 15.0:0 16.3:0 20.1:- 1.3:0",
		"score.senderscore.com":  "4.5:+ 4.20:+ 4.50:0 4.85:- 4.100:-",
	} {
		list := mustNewList(t, name)

		for _, item := range strings.Fields(want) {
			tail, sign, _ := strings.Cut(item, ":")
			if !strings.Contains(tail, ".") {
				tail = "0." + tail
			}
			code := addr("127.0." + tail)
			if got := classify(list, code); got != sign {
				t.Errorf("%s: %s is %s, want %s", name, code, got, sign)
			}
		}
	}
}

func TestPointsOfSeveralCodesAddUp(t *testing.T) {
	codes := []netip.Addr{
		addr("127.0.0.2"),  // SBL, 80 points
		addr("127.0.0.4"),  // XBL, 60 points
		addr("127.0.0.10"), // PBL, no points
		addr("127.0.0.77"), // not defined
	}

	points, description := mustNewList(t, "zen.spamhaus.org").Points(codes)
	if points != 80+60 {
		t.Errorf("Points(%v) = %v, want 140", codes, points)
	}
	if want := "SBL, XBL, PBL"; description != want {
		t.Errorf("Points(%v) has the description %q, want %q", codes, description, want)
	}
}

func TestLoadKeyValidatesKeyFile(t *testing.T) {
	list := mustNewList(t, "zen.dq.spamhaus.net")
	if err := list.LoadKey(); err == nil {
		t.Error("LoadKey succeeded without a key file, want an error")
	}

	list.KeyFile = filepath.Join(t.TempDir(), "key")
	loadKeyFile := func(s string, mode os.FileMode) error {
		if err := os.WriteFile(list.KeyFile, []byte(s), mode); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(list.KeyFile, mode); err != nil {
			t.Fatal(err)
		}
		return list.LoadKey()
	}
	const key = "abcdefghijklmnopqrstuvwxyz"

	for _, bad := range []string{"", "a.b.c.d", "ab", "key with blanks", strings.Repeat("k", 64)} {
		if err := loadKeyFile(bad, 0o600); err == nil {
			t.Errorf("LoadKey accepted %q, want an error", bad)
		}
	}

	if err := loadKeyFile(key, 0o644); err == nil || strings.Contains(err.Error(), key) {
		t.Errorf("LoadKey of a world-readable file = %v, want an error without the key", err)
	}

	// The key is the first line, without spaces and in lower case. It appears only in queries.
	if err := loadKeyFile(" "+strings.ToUpper(key)+"\nsecond line\n", 0o640); err != nil {
		t.Fatal(err)
	}
	if got, want := list.QuerySuffix(), key+".zen.dq.spamhaus.net"; got != want {
		t.Errorf("QuerySuffix() = %q, want %q", got, want)
	}
	if strings.Contains(list.Name, key) {
		t.Errorf("Name = %q, want it without the key", list.Name)
	}
	text := "see " + strings.ToUpper(key) + ".zen and " + key
	if got, want := list.Redact(text), "see ***.zen and ***"; got != want {
		t.Errorf("Redact(%q) = %q, want %q", text, got, want)
	}

	// A TXT record may hold any bytes. These are not UTF-8, and their lower-case form would be longer.
	text = "\xe4\xf6 " + key
	if got, want := list.Redact(text), "\xe4\xf6 ***"; got != want {
		t.Errorf("Redact(%q) = %q, want %q", text, got, want)
	}
}

// FuzzSite checks that the parsers never panic, and that no accepted site scores an error code or an address outside
// 127/8.
func FuzzSite(f *testing.F) {
	for _, s := range []string{
		"zen.spamhaus.org", "bl.example.net=127.0.0.[2..11]*3", "bl.example.net=127.[0..255].[0;1].[2..3;9]*-2",
		"x.y*1", "a.b=[127].0.0.1",
	} {
		f.Add(s)
	}

	outside := []netip.Addr{addr("1.2.3.4"), addr("126.0.0.2"), addr("128.0.0.2"), addr("0.0.0.0"), addr("::1")}
	f.Fuzz(func(t *testing.T, s string) {
		list, err := ParseSite(s)
		if err != nil {
			return
		}

		if _, ok := dns.IsDomainName(QueryName(addr("2001:db8::1"), list.QuerySuffix())); !ok {
			t.Fatalf("%q: the zone %q gives an invalid query name", s, list.Zone)
		}
		if p, _ := list.Points(outside); p != 0 {
			t.Fatalf("%q: %v points outside 127/8, want 0", s, p)
		}
		for _, code := range []string{"127.255.255.254", "127.0.0.255"} {
			if _, _, isError := list.ErrorCode(addr(code)); !isError {
				t.Fatalf("%q: %s is not treated as an error code", s, code)
			}
		}
	})
}

// A defunct list is not queried but does not invalidate the config. A key in a list's name stays secret. Sender Score's
// budget stays within its free tier.
func TestNewListHandlesDefunctKeyedAndMeteredLists(t *testing.T) {
	t.Run("defunct", func(t *testing.T) {
		for _, zone := range []string{"dnsbl.sorbs.net", "spam.dnsbl.sorbs.net", "db.wpbl.info"} {
			list := mustNewList(t, zone)
			if list.DefunctReason() == "" {
				t.Errorf("%s: DefunctReason is empty, want a reason", zone)
			}
			if list.LoadKey() == nil {
				t.Errorf("%s: LoadKey succeeded, want an error", zone)
			}
		}
	})

	t.Run("key in the zone name", func(t *testing.T) {
		const key = "0123456789abcdef0123456789abcdef"
		const keyedZone = key + ".combined.mail.abusix.zone"
		list := mustNewList(t, keyedZone)
		if strings.Contains(list.Name+list.Zone, key) {
			t.Errorf("Name = %q and Zone = %q, want both without the key", list.Name, list.Zone)
		}
		if got := list.QuerySuffix(); got != keyedZone {
			t.Errorf("QuerySuffix() = %q, want %q", got, keyedZone)
		}
		if err := list.LoadKey(); err != nil {
			t.Errorf("LoadKey with the key in the zone name: %v", err)
		}
	})

	t.Run("metered", func(t *testing.T) {
		const freeQueriesPerMonth = 10_000
		if got := 30 * mustNewList(t, "score.senderscore.com").DailyBudget; got > freeQueriesPerMonth {
			t.Errorf("Sender Score gets %d queries in 30 days, want at most %d", got, freeQueriesPerMonth)
		}
	})
}
