package listfile

import (
	"encoding/binary"
	"fmt"
	"io"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestReadSupportedFormats checks that Read accepts the output of each supported tool and rejects malformed lists.
func TestReadSupportedFormats(t *testing.T) {
	const want = "198.51.100.0/24 198.51.100.7/32 2001:db8:1::/48"
	windows := strings.ReplaceAll("198.51.100.0/24\n198.51.100.7\n2001:db8:1::/48\n", "\n", "\r\n")
	wide := []byte{0xff, 0xfe}
	for _, c := range utf16.Encode([]rune(windows)) {
		wide = binary.LittleEndian.AppendUint16(wide, c)
	}
	for name, text := range map[string]string{
		"plain":                "# a list\n\n198.51.100.0/24 ; SBL1\n198.51.100.7\n2001:db8:1::/48 # somebody\n10.0.0.0/8\n224.0.0.0/3\n",
		"Windows":              "\ufeff" + windows,
		"Windows, UTF-16":      string(wide),
		"table":                "ip;reason\r\n198.51.100.0/24;spam\r\n198.51.100.7;\r\n2001:db8:1::/48;x\r\n",
		"table, quoted":        "\"IP\",\"reason\"\n\"198.51.100.0/24\",\"spam\"\n\"198.51.100.7\",\"\"\n2001:db8:1::/48,x\n",
		"tabs":                 "198.51.100.0/24\tspam\n\t198.51.100.7\tspam\n2001:db8:1::/48\t\n",
		"ranges":               "198.51.100.0-198.51.100.255\n198.51.100.7 -198.51.100.7 somebody\n2001:db8:1::-2001:db8:1:ffff:ffff:ffff:ffff:ffff\n",
		"ipset save":           "create blocked hash:net family inet hashsize 1024 maxelem 65536\nadd blocked 198.51.100.0/24 timeout 3000\nadd blocked 198.51.100.7\nadd blocked6 2001:db8:1::/48\n",
		"fail2ban, with times": "198.51.100.0/24 \t2026-10-29 21:59:41 + 3600 = 2026-10-29 22:59:41\n198.51.100.7 \t2026-10-29 22:01:02 + 3600 = 2026-10-29 23:01:02\n2001:db8:1::/48\t2026-10-29 22:01:02 + -1 = 9999-12-31 23:59:59\n",
		"fail2ban, in a row":   "198.51.100.0/24 198.51.100.7 2001:db8:1::/48\n",
		"between bars":         "tcp|in|d=25|s=198.51.100.7\n1703155200|100|4|198.51.100.0/24\n2001:db8:1::/48|spam run\n",
		"fail2ban, status":     "Status for the jail: postfix\n|- Filter\n|  |- Total failed:\t3\n|  `- File list:\t/var/log/mail.log\n`- Actions\n   |- Currently banned:\t3\n   `- Banned IP list:\t198.51.100.0/24 198.51.100.7 2001:db8:1::/48\n",
		"fail2ban, all jails":  "[{'postfix': ['198.51.100.0/24', '198.51.100.7']}, {'dovecot': ['2001:db8:1::/48']}]\n",
		"CrowdSec": `[{"id":1,"scenario":"x","source":{"ip":"203.0.113.9"},"decisions":[{"duration":"3h","scope":"Ip","type":"ban","value":"198.51.100.7"},
			{"scope":"Range","value":"198.51.100.0/24"},{"scope":"Country","value":"ZZ"}]},{"decisions":[{"scope":"ip","value":"2001:db8:1::/48"}]}]`,
		"Spamhaus":  "{\"cidr\":\"198.51.100.0/24\",\"sblid\":\"SBL1\"}\n{\"cidr\":\"198.51.100.7/32\"}\n{\"cidr\":\"2001:db8:1::/48\"}\n{\"type\":\"metadata\",\"records\":3}\n",
		"AbuseIPDB": `{"meta":{"generatedAt":"x"},"data":[{"ipAddress":"198.51.100.7"},{"ipAddress":"198.51.100.0/24"},{"ipAddress":"2001:db8:1::/48"}]}`,
	} {
		l, err := Read(strings.NewReader(text))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		slices.SortFunc(l.Prefixes, func(a, b netip.Prefix) int { return a.Compare(b) })
		if got := strings.Trim(fmt.Sprint(l.Prefixes), "[]"); got != want {
			t.Errorf("%s: %s", name, got)
		}
	}
	for text, wantErr := range map[string]string{
		"198.51.100.7\nhello there\n":      "line 2",
		"198.51.100.7/24\n":                "line 1",
		`[{"value":"198.51.100.777"}]`:     "198.51.100.777",
		`[{"value":"198.51.100.7"`:         "invalid JSON after byte",
		"198.51.100.0 198.51.100.255\n":    "one IP address",
		"198.51.100.7|198.51.100.8\n":      "ambiguous line",
		"add nomatch\n":                    "line 1",
		"a|b\n":                            "no IP address",
		"198.51.100.0 255.255.255.0\n":     "one IP address",
		"198.51.100.9-198.51.100.7\n":      "invalid IP address range",
		"198.51.100.9-2001:db8::1\n":       "invalid IP address range",
		"\x1f\x8b\x08\x00\x00\x00\x00\x00": "decompress",
	} {
		if _, err := Read(strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

// TestReadSubtractsExceptions checks that an exception is counted and excluded from the result, even inside a wider
// network.
func TestReadSubtractsExceptions(t *testing.T) {
	for text, want := range map[string]string{
		"192.0.2.50 OK\n203.0.113.7 REJECT spammer\n":             "203.0.113.7/32",
		"192.0.2.1 permit\n192.0.2.0/30 reject\n":                 "192.0.2.0/32 192.0.2.2/31",
		"add nets 203.0.113.0/31\nadd nets 203.0.113.1 nomatch\n": "203.0.113.0/32",
		`[{"decisions":[{"duration":"3h","type":"captcha","value":"192.0.2.50"},{"duration":"3h","type":"ban","value":"203.0.113.7"}]}]`:                                "203.0.113.7/32",
		`[{"decisions":[{"value":"192.0.2.50","duration":"3h","type":"ban","simulated":true},{"simulated":false,"duration":"3h","type":"ban","value":"203.0.113.7"}]}]`: "203.0.113.7/32",
	} {
		l, err := Read(strings.NewReader(text))
		if got := strings.Trim(fmt.Sprint(l.Prefixes), "[]"); err != nil || got != want || l.Spared != 1 {
			t.Errorf("%s: got %s with %d exceptions, %v", text, got, l.Spared, err)
		}
	}
}

// TestReadBoundsMemoryUse checks that pathological input of several megabytes costs little more than a valid list of
// the same size.
func TestReadBoundsMemoryUse(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	const size = 4 << 20
	for _, text := range []string{"[" + strings.Repeat(`{"":0},`, size/7) + "0]", strings.Repeat("x", 10*size), `{"":` + strings.Repeat("[", size)} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _ = Read(strings.NewReader(text))
		runtime.ReadMemStats(&after)
		if more := int64(after.HeapSys) - int64(before.HeapSys); more > 36*size {
			t.Errorf("reading %.10q grew the heap by %d MB", text, more>>20)
		}
	}
}

// TestReadConvertsRangesToPrefixes checks that a range becomes the smallest set of prefixes that covers exactly its
// addresses.
func TestReadConvertsRangesToPrefixes(t *testing.T) {
	for text, want := range map[string]string{
		"192.0.2.1 - 192.0.2.2 - spam":    "192.0.2.1/32 192.0.2.2/32",
		"192.0.2.1 - spam":                "192.0.2.1/32",
		"192.0.2.1-192.0.2.9":             "192.0.2.1/32 192.0.2.2/31 192.0.2.4/30 192.0.2.8/31",
		"203.0.113.255-203.0.114.0":       "203.0.113.255/32 203.0.114.0/32",
		"2001:db8::ffff-2001:db8::1:0":    "2001:db8::ffff/128 2001:db8::1:0/128",
		"223.255.255.254-223.255.255.255": "223.255.255.254/31",
	} {
		l, err := Read(strings.NewReader(text))
		if got := strings.Trim(fmt.Sprint(l.Prefixes), "[]"); err != nil || got != want {
			t.Errorf("%s: %s, %v", text, got, err)
		}
	}
	if l, err := Read(strings.NewReader("255.255.255.0-255.255.255.255")); err != nil || l.LeftOut != 1 {
		t.Errorf("range at the end of the address space: %+v, %v", l, err)
	}
}

// TestReadAcceptsLongLine covers fail2ban-client, which prints all addresses of a jail on one line.
func TestReadAcceptsLongLine(t *testing.T) {
	const n = 20_000
	l, err := Read(strings.NewReader("`- Banned IP list:\t" + strings.Repeat("198.51.100.7 ", n)))
	if err != nil || len(l.Prefixes) != n {
		t.Errorf("%d addresses, %v", len(l.Prefixes), err)
	}
}

// FuzzRead checks that Read terminates on any input and returns only valid, canonical, routable prefixes.
func FuzzRead(f *testing.F) {
	for _, text := range []string{
		"198.51.100.0/24 ; SBL1\n", "192.0.2.1-192.0.2.9\n", "\"192.0.2.7\",\"spam\"\n", "`- Banned IP list:  192.0.2.7 192.0.2.8\n",
		"[{'postfix': ['192.0.2.7']}]\n", "add blocked 192.0.2.7 timeout 3000\n", `[{"decisions": [{"value": "192.0.2.7", "scope": "Ip"}]}]`,
		"{\"cidr\":\"198.51.100.0/24\"}\n{\"type\":\"metadata\"}\n", "\xff\xfe1\x00", "::-ffff::\n",
	} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		l, err := Read(strings.NewReader(string(text)))
		if err != nil {
			return
		}
		for _, p := range l.Prefixes {
			if !p.IsValid() || p != p.Masked() || p.Addr().Is4In6() || p.Addr().Zone() != "" || IsUnroutable(p) {
				t.Errorf("%q: %s", text, p)
			}
		}
	})
}

// TestReadLimitsPrefixCount checks that a short file of wide ranges cannot exhaust memory.
func TestReadLimitsPrefixCount(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	line := "2001:db8::1-2001:db8:ffff:ffff:ffff:ffff:ffff:fffe\n"
	l, err := Read(strings.NewReader(strings.Repeat(line, 25_000)))
	if err == nil || !strings.Contains(err.Error(), "more than") || len(l.Prefixes) > maxPrefixes {
		t.Errorf("%d prefixes, %v", len(l.Prefixes), err)
	}
}

// An endless reader repeats its text, and counts the bytes that were read.
type endless struct {
	text  string
	count int
}

func (e *endless) Read(p []byte) (int, error) {
	n := copy(p, e.text[e.count%len(e.text):])
	e.count += n
	return n, nil
}

func TestReadRejectsEndlessInput(t *testing.T) {
	for _, c := range []struct {
		start, repeated, want string
		maxMB                 int
	}{
		{`["`, "x", "a JSON value is larger than the limit of 1 MB", 2},
		{`[{"ip":1`, "1", "a JSON value is larger than the limit of 1 MB", 2},
		{`["192.0.2.7",`, " ", "a JSON value is larger than the limit of 1 MB", 2},
		{`["192.0.2.7",`, `"` + strings.Repeat("x", 1000) + `",`, errNoEntry.Error(), 33},
		{"192.0.2.7 ", "x", errNoEntry.Error(), 33},
		{"192.0.2.7\n", "#" + strings.Repeat("x", 1000) + "\n", errNoEntry.Error(), 33},
		{"", "192.0.2.7\n#" + strings.Repeat("x", 10_000) + "\n", "the input is larger than the limit of 256 MB", 257},
	} {
		if testing.Short() && c.maxMB > 2 {
			continue
		}
		in := &endless{text: strings.Repeat(c.repeated, 1+4096/len(c.repeated))}
		_, err := Read(io.MultiReader(strings.NewReader(c.start), in))
		if err == nil || !strings.Contains(err.Error(), c.want) || in.count > c.maxMB<<20 {
			t.Errorf("%q and endless %.20q: got %v after %d MB, want %q within %d MB", c.start, c.repeated, err, in.count>>20, c.want, c.maxMB)
		}
	}
}

// BenchmarkRead reads a small list, the longest list, and a list with one entry more.
func BenchmarkRead(b *testing.B) {
	const line = "198.51.100.7\n"
	for _, n := range []int{maxPrefixes / 16, maxPrefixes, maxPrefixes + 1} {
		text := strings.Repeat(line, n)
		b.Run(fmt.Sprint("entries=", n), func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := Read(strings.NewReader(text)); (err != nil) != (n > maxPrefixes) {
					b.Fatalf("reading %d entries returned the error %v", n, err)
				}
			}
		})
	}
}

func TestRangeAroundMappedAddressesYieldsNoInvalidPrefix(t *testing.T) {
	const text = "::fffe:ffff:ffff-::1:0:0:0"

	list, err := Read(strings.NewReader(text))
	if err != nil {
		t.Fatalf("Read(%q): %v", text, err)
	}
	if len(list.Prefixes) != 0 || list.LeftOut != 3 {
		t.Errorf("Read(%q) = %+v, want all three prefixes left out as unroutable", text, list)
	}
}
