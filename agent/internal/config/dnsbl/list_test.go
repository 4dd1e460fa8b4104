package dnsbl

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

func TestPatternMatchesReturnCodes(t *testing.T) {
	for _, c := range []struct{ pattern, listed, no string }{
		{"127.0.0.2", "127.0.0.2", "127.0.0.3 127.0.1.2 ::ffff:127.0.0.2"},
		{"127.0.0.[2..11]", "127.0.0.2 127.0.0.11", "127.0.0.1 127.0.0.12"},
		{"127.0.[1;3].[0..3;7]", "127.0.1.0 127.0.3.7", "127.0.2.0 127.0.1.4"},
		{"127.[0..255].[0..255].[0..255]", "127.255.255.255", "128.0.0.1"},
	} {
		p, err := ParsePattern(c.pattern)
		if err != nil {
			t.Errorf("%s: %v", c.pattern, err)
			continue
		}
		for _, a := range strings.Fields(c.listed) {
			if !p.Match(addr(a)) {
				t.Errorf("%s does not match %s", c.pattern, a)
			}
		}
		for _, a := range strings.Fields(c.no) {
			if p.Match(addr(a)) {
				t.Errorf("%s matches %s", c.pattern, a)
			}
		}
	}
	for _, s := range []string{"", "127", "127.0.0", "127.0.0.2.3", "127.0.0.256", "127.0.0.[2..", "127.0.0.[]", "127.0.0.[5..2]", "127.0.0.[1;]", "127.0.0.-1", "1.2.3.4",
		"[126..127].0.0.2", "127.0.0.2 ", "127.0.0.+2", "127.0.0.[2..3..4]", strings.Repeat("1", 600)} {
		if _, err := ParsePattern(s); err == nil {
			t.Errorf("%.40q was accepted", s)
		}
	}
}

func TestParseSiteAppliesFilterAndWeight(t *testing.T) {
	for _, c := range []struct {
		text, code string
		want       float64
	}{
		{"bl.example.net", "127.0.0.2", 35},
		{"bl.example.net", "127.255.255.254", 0},
		{"bl.example.net*3", "127.9.9.9", 105},
		{"bl.example.net=127.0.0.[2..11]*3", "127.0.0.11", 105},
		{"bl.example.net=127.0.0.[2..11]*3", "127.0.0.12", 0},
		{"wl.example.net=127.0.[0..255].3*-2", "127.0.9.3", -70},
		{"zen.spamhaus.org", "127.0.0.10", 0},
		{"zen.spamhaus.org", "127.0.0.4", 60},
		{"zen.spamhaus.org=127.0.0.[10..11]", "127.0.0.10", 35}, // an explicit filter gives points to PBL codes
	} {
		l, err := ParseSite(c.text)
		if err != nil {
			t.Errorf("%s: %v", c.text, err)
			continue
		}
		if got, _ := l.Points([]netip.Addr{addr(c.code)}); got != c.want {
			t.Errorf("%s: %s counts %v, want %v", c.text, c.code, got, c.want)
		}
	}
	for _, s := range []string{"", "example", "bl.example.net*", "bl.example.net*0", "bl.example.net*1.5", "bl.example.net*99", "bl.example.net=", "bl..net", "bl.exa mple.net", strings.Repeat("a.", 600)} {
		if l, err := ParseSite(s); err == nil {
			t.Errorf("%.40q was accepted: %+v", s, l.Zone)
		}
	}
}

// Every preset must recognize its error codes, describe its return codes, and count no code twice.
func TestPresetReturnCodes(t *testing.T) {
	for _, name := range Presets() {
		l, err := NewList(name)
		if err != nil {
			t.Fatal(err)
		}
		answers := map[string]string{"dnsbl.dronebl.org": "127.0.0.1 127.0.0.255", "hostkarma.junkemailfilter.com": "127.0.0.1", "bl.score.senderscore.com": "127.0.0.1"}[name]
		for _, e := range []string{"127.255.255.250", "127.255.255.251", "127.255.255.252", "127.255.255.253", "127.255.255.254", "127.255.255.255", "127.0.0.255", "127.0.1.255", "127.0.2.255", "127.0.0.1"} {
			if _, hint, bad := l.ErrorCode(addr(e)); bad == slices.Contains(strings.Fields(answers), e) || bad && hint == "" {
				t.Errorf("%s: %s is an error: %t", name, e, bad)
			}
		}
		for b := range 256 {
			n := 0
			for i := range l.Codes {
				if l.Codes[i].Pattern.Match(netip.AddrFrom4([4]byte{127, 0, 0, byte(b)})) {
					n++
				}
			}
			if n > 1 {
				t.Errorf("%s: 127.0.0.%d matches %d codes", name, b, n)
			}
		}
	}
	// The sign of each code must match the list's documentation (docs.spamhaus.com zones; mailspike.org; dnswl.org;
	// dronebl.org/classes).
	for name, want := range map[string]string{
		"zen.spamhaus.org": "1:e 2:+ 3:+ 4:+ 5:0 7:0 9:+ 10:0 11:0 30:+ 255:e", "zen.dq.spamhaus.net": "2:+ 3:+ 4:+ 9:+ 10:0 11:0 30:+", "authbl.dq.spamhaus.net": "20:+ 2:0",
		"bl.spamcop.net": "2:+ 3:0", "psbl.surriel.com": "2:+", "b.barracudacentral.org": "2:+", "dnsbl-1.uceprotect.net": "2:+", "bl.blocklist.de": "2:+ 15:+ 22:+",
		"rep.mailspike.net": "10:+ 11:+ 12:+ 13:0 14:0 15:0 16:0 17:- 18:- 19:- 20:-", "dnsbl.dronebl.org": "1:0 3:+ 5:0 8:+ 9:+ 13:+ 14:0 255:0",
		"list.dnswl.org": "0.255:e 2.0:0 2.1:- 5.2:- 10.0:0 10.3:e 15.0:0 16.3:0 20.1:- 1.3:0", "score.senderscore.com": "4.5:+ 4.20:+ 4.50:0 4.85:- 4.100:-",
	} {
		l, err := NewList(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, w := range strings.Fields(want) {
			tail, sign, _ := strings.Cut(w, ":")
			if !strings.Contains(tail, ".") {
				tail = "0." + tail
			}
			a := addr("127.0." + tail)
			is := "0"
			if _, _, bad := l.ErrorCode(a); bad {
				is = "e"
			} else if p, _ := l.Points([]netip.Addr{a}); p > 0 {
				is = "+"
			} else if p < 0 {
				is = "-"
			}
			if is != sign {
				t.Errorf("%s: %s is %s, want %s", name, a, is, sign)
			}
		}
	}
	zen, _ := NewList("zen.spamhaus.org")
	if p, w := zen.Points([]netip.Addr{addr("127.0.0.2"), addr("127.0.0.4"), addr("127.0.0.10"), addr("127.0.0.77")}); p != 140 || w != "SBL, XBL, PBL" {
		t.Errorf("%v %q", p, w)
	}
}

func TestLoadKeyValidatesKeyFile(t *testing.T) {
	l, err := NewList("zen.dq.spamhaus.net")
	if err != nil {
		t.Fatal(err)
	}
	if err := l.LoadKey(); err == nil {
		t.Error("LoadKey succeeded without a key file")
	}
	l.KeyFile = filepath.Join(t.TempDir(), "key")
	write := func(s string, mode os.FileMode) error {
		if err := os.WriteFile(l.KeyFile, []byte(s), mode); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(l.KeyFile, mode); err != nil {
			t.Fatal(err)
		}
		return l.LoadKey()
	}
	const key = "abcdefghijklmnopqrstuvwxyz"
	for _, bad := range []string{"", "a.b.c.d", "ab", "key with blanks", strings.Repeat("k", 64)} {
		if err := write(bad, 0o600); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
	if err := write(key, 0o644); err == nil || strings.Contains(err.Error(), key) {
		t.Errorf("world-readable key file: %v", err)
	}
	if err := write(" "+strings.ToUpper(key)+"\nsecond line\n", 0o640); err != nil {
		t.Fatal(err)
	}
	if l.QuerySuffix() != key+".zen.dq.spamhaus.net" || strings.Contains(l.Name, key) {
		t.Errorf("%s", l.QuerySuffix())
	}
	if s := l.Redact("see " + strings.ToUpper(key) + ".zen and " + key); s != "see ***.zen and ***" {
		t.Errorf("%q", s)
	}
}

// FuzzSite checks that the parsers never panic, and that no accepted site scores an error code or an address outside
// 127/8.
func FuzzSite(f *testing.F) {
	for _, s := range []string{"zen.spamhaus.org", "bl.example.net=127.0.0.[2..11]*3", "bl.example.net=127.[0..255].[0;1].[2..3;9]*-2", "x.y*1", "a.b=[127].0.0.1"} {
		f.Add(s)
	}
	outside := []netip.Addr{addr("1.2.3.4"), addr("126.0.0.2"), addr("128.0.0.2"), addr("0.0.0.0"), addr("::1")}
	f.Fuzz(func(t *testing.T, s string) {
		l, err := ParseSite(s)
		if err != nil {
			return
		}
		if _, ok := dns.IsDomainName(QueryName(addr("2001:db8::1"), l.QuerySuffix())); !ok {
			t.Fatalf("%q: the zone %q gives an invalid query name", s, l.Zone)
		}
		if p, _ := l.Points(outside); p != 0 {
			t.Fatalf("%q: %v points outside 127/8", s, p)
		}
		for _, e := range []string{"127.255.255.254", "127.0.0.255"} {
			if _, _, bad := l.ErrorCode(addr(e)); !bad {
				t.Fatalf("%q: %s is not treated as an error code", s, e)
			}
		}
	})
}

// A defunct list is not queried but does not invalidate the config. A key in a list's name stays secret. Sender Score's
// budget stays within its free tier.
func TestNewListHandlesDefunctKeyedAndMeteredLists(t *testing.T) {
	for _, zone := range []string{"dnsbl.sorbs.net", "spam.dnsbl.sorbs.net", "db.wpbl.info"} {
		if l, err := NewList(zone); err != nil || l.DefunctReason() == "" || l.LoadKey() == nil {
			t.Errorf("%s: %v, %q", zone, err, l.DefunctReason())
		}
	}
	const key = "0123456789abcdef0123456789abcdef"
	l, err := NewList(key + ".combined.mail.abusix.zone")
	if err != nil || strings.Contains(l.Name+l.Zone, key) || l.QuerySuffix() != key+".combined.mail.abusix.zone" || l.LoadKey() != nil {
		t.Errorf("%v: %q %q", err, l.Name, l.Zone)
	}
	if l, _ := NewList("score.senderscore.com"); l.DailyBudget*30 > 10_000 {
		t.Errorf("%d queries a day", l.DailyBudget)
	}
}
