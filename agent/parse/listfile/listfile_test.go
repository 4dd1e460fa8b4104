package listfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// formatPrefixes joins the prefixes with spaces.
func formatPrefixes(prefixes []netip.Prefix) string { return strings.Trim(fmt.Sprint(prefixes), "[]") }

func mustRead(t *testing.T, text string) List {
	t.Helper()
	list, err := Read(strings.NewReader(text))
	if err != nil {
		t.Fatalf("Read(%.200q): %v", text, err)
	}
	return list
}

// encodeUTF16 returns text as Windows saves it: little-endian, with a byte order mark.
func encodeUTF16(text string) string {
	encoded := []byte{0xff, 0xfe}
	for _, unit := range utf16.Encode([]rune(text)) {
		encoded = binary.LittleEndian.AppendUint16(encoded, unit)
	}
	return string(encoded)
}

// TestReadSupportedFormats checks that Read accepts the output of each supported tool.
func TestReadSupportedFormats(t *testing.T) {
	const want = "198.51.100.0/24 198.51.100.7/32 2001:db8:1::/48"
	const withCRLF = "198.51.100.0/24\r\n198.51.100.7\r\n2001:db8:1::/48\r\n"

	for name, text := range map[string]string{
		"plain": "# a list\n\n198.51.100.0/24 ; SBL1\n198.51.100.7\n2001:db8:1::/48 # somebody\n" +
			"10.0.0.0/8\n224.0.0.0/3\n",
		"ranges": "198.51.100.0-198.51.100.255\n" +
			"198.51.100.7 -198.51.100.7 somebody\n" +
			"2001:db8:1::-2001:db8:1:ffff:ffff:ffff:ffff:ffff\n",

		"Windows":         "\ufeff" + withCRLF,
		"Windows, UTF-16": encodeUTF16(withCRLF),

		"table":         "ip;reason\r\n198.51.100.0/24;spam\r\n198.51.100.7;\r\n2001:db8:1::/48;x\r\n",
		"table, quoted": "\"IP\",\"reason\"\n\"198.51.100.0/24\",\"spam\"\n\"198.51.100.7\",\"\"\n2001:db8:1::/48,x\n",
		"tabs":          "198.51.100.0/24\tspam\n\t198.51.100.7\tspam\n2001:db8:1::/48\t\n",
		"between bars":  "tcp|in|d=25|s=198.51.100.7\n1703155200|100|4|198.51.100.0/24\n2001:db8:1::/48|spam run\n",

		"ipset save": "create blocked hash:net family inet hashsize 1024 maxelem 65536\n" +
			"add blocked 198.51.100.0/24 timeout 3000\n" +
			"add blocked 198.51.100.7\n" +
			"add blocked6 2001:db8:1::/48\n",

		"fail2ban, in a row":  "198.51.100.0/24 198.51.100.7 2001:db8:1::/48\n",
		"fail2ban, all jails": "[{'postfix': ['198.51.100.0/24', '198.51.100.7']}, {'dovecot': ['2001:db8:1::/48']}]\n",
		"fail2ban, with times": "" +
			"198.51.100.0/24 \t2026-10-29 21:59:41 + 3600 = 2026-10-29 22:59:41\n" +
			"198.51.100.7 \t2026-10-29 22:01:02 + 3600 = 2026-10-29 23:01:02\n" +
			"2001:db8:1::/48\t2026-10-29 22:01:02 + -1 = 9999-12-31 23:59:59\n",
		"fail2ban, status": "Status for the jail: postfix\n" +
			"|- Filter\n" +
			"|  |- Total failed:\t3\n" +
			"|  `- File list:\t/var/log/mail.log\n" +
			"`- Actions\n" +
			"   |- Currently banned:\t3\n" +
			"   `- Banned IP list:\t198.51.100.0/24 198.51.100.7 2001:db8:1::/48\n",

		"CrowdSec": `[
			{"id":1,"scenario":"x","source":{"ip":"203.0.113.9"},"decisions":[
				{"duration":"3h","scope":"Ip","type":"ban","value":"198.51.100.7"},
				{"scope":"Range","value":"198.51.100.0/24"},
				{"scope":"Country","value":"ZZ"}]},
			{"decisions":[{"scope":"ip","value":"2001:db8:1::/48"}]}]`,
		"Spamhaus": `{"cidr":"198.51.100.0/24","sblid":"SBL1"}
			{"cidr":"198.51.100.7/32"}
			{"cidr":"2001:db8:1::/48"}
			{"type":"metadata","records":3}` + "\n",
		"AbuseIPDB": `{"meta":{"generatedAt":"x"},"data":[
			{"ipAddress":"198.51.100.7"},{"ipAddress":"198.51.100.0/24"},{"ipAddress":"2001:db8:1::/48"}]}`,
	} {
		t.Run(name, func(t *testing.T) {
			list := mustRead(t, text)

			slices.SortFunc(list.Prefixes, netip.Prefix.Compare)
			if got := formatPrefixes(list.Prefixes); got != want {
				t.Errorf("Read(%q) = %s, want %s", text, got, want)
			}
		})
	}
}

func TestReadRejectsMalformedLists(t *testing.T) {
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
		_, err := Read(strings.NewReader(text))
		if err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("Read(%q) returned %v, want an error with %q", text, err, wantErr)
		}
	}
}

// TestReadSubtractsExceptions checks that an exception is counted and excluded from the result, even inside a wider
// network.
func TestReadSubtractsExceptions(t *testing.T) {
	const (
		captcha = `[{"decisions":[
			{"duration":"3h","type":"captcha","value":"192.0.2.50"},
			{"duration":"3h","type":"ban","value":"203.0.113.7"}]}]`
		simulated = `[{"decisions":[
			{"value":"192.0.2.50","duration":"3h","type":"ban","simulated":true},
			{"simulated":false,"duration":"3h","type":"ban","value":"203.0.113.7"}]}]`
	)

	for _, tt := range []struct{ text, want string }{
		{"192.0.2.50 OK\n203.0.113.7 REJECT spammer\n", "203.0.113.7/32"},
		{"192.0.2.1 permit\n192.0.2.0/30 reject\n", "192.0.2.0/32 192.0.2.2/31"},
		{"add nets 203.0.113.0/31\nadd nets 203.0.113.1 nomatch\n", "203.0.113.0/32"},
		{captcha, "203.0.113.7/32"},
		{simulated, "203.0.113.7/32"},
		{`[{"decisions":[
			{"value":"192.0.2.50","duration":"-4m2s","type":"ban"},
			{"value":"203.0.113.7","duration":"3h","type":"ban"}]}]`, "203.0.113.7/32"},
		{`[{"decisions":[
			{"value":"203.0.113.7","duration":"3h","type":"Ban"},
			{"value":"203.0.113.7","duration":"0s","type":"ban"}]}]`, "203.0.113.7/32"},
		{`[{"decisions":[
			{"value":"192.0.2.50","duration":"-1s","type":"ban"},
			{"value":"203.0.113.7/24","scope":"Ip","duration":"3h","type":"ban"}]}]`, "203.0.113.0/24"},
	} {
		list := mustRead(t, tt.text)
		if got := formatPrefixes(list.Prefixes); got != tt.want {
			t.Errorf("Read(%q) = %s, want %s", tt.text, got, tt.want)
		}
		if list.Spared != 1 {
			t.Errorf("Read(%q) skipped %d entries, want 1", tt.text, list.Spared)
		}
	}
}

// TestReadBoundsMemoryUse checks that pathological input of several megabytes costs little more than a valid list of
// the same size.
func TestReadBoundsMemoryUse(t *testing.T) {
	testenv.Require(t, testenv.Slow)

	const size = 4 << 20
	const maxGrowth = 36 * size
	for _, text := range []string{
		"[" + strings.Repeat(`{"":0},`, size/len(`{"":0},`)) + "0]", // many small objects
		strings.Repeat("x", 10*size),                                // one long line
		`{"":` + strings.Repeat("[", size),                          // deep nesting
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _ = Read(strings.NewReader(text))
		runtime.ReadMemStats(&after)

		if growth := int64(after.HeapSys) - int64(before.HeapSys); growth > maxGrowth {
			t.Errorf("reading %.10q grew the heap by %d MB, want at most %d MB", text, growth>>20, maxGrowth>>20)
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
		if got := formatPrefixes(mustRead(t, text).Prefixes); got != want {
			t.Errorf("Read(%q) = %s, want %s", text, got, want)
		}
	}

	const lastAddresses = "255.255.255.0-255.255.255.255"
	if list := mustRead(t, lastAddresses); list.LeftOut != 1 {
		t.Errorf("Read(%q) = %+v, want one prefix left out", lastAddresses, list)
	}
}

// TestReadAcceptsLongLine covers fail2ban-client, which prints all addresses of a jail on one line.
func TestReadAcceptsLongLine(t *testing.T) {
	const n = 20_000
	list := mustRead(t, "`- Banned IP list:\t"+strings.Repeat("198.51.100.7 ", n))
	if len(list.Prefixes) != n {
		t.Errorf("Read returned %d addresses, want %d", len(list.Prefixes), n)
	}
}

// FuzzRead checks that Read terminates on any input and returns only valid, canonical, routable prefixes.
func FuzzRead(f *testing.F) {
	for _, text := range []string{
		"198.51.100.0/24 ; SBL1\n",
		"192.0.2.1-192.0.2.9\n",
		"\"192.0.2.7\",\"spam\"\n",
		"`- Banned IP list:  192.0.2.7 192.0.2.8\n",
		"[{'postfix': ['192.0.2.7']}]\n",
		"add blocked 192.0.2.7 timeout 3000\n",
		`[{"decisions": [{"value": "192.0.2.7", "scope": "Ip"}]}]`,
		"{\"cidr\":\"198.51.100.0/24\"}\n{\"type\":\"metadata\"}\n",
		"\xff\xfe1\x00",
		"::-ffff::\n",
	} {
		f.Add([]byte(text))
	}

	f.Fuzz(func(t *testing.T, text []byte) {
		list, err := Read(strings.NewReader(string(text)))
		if err != nil {
			return
		}

		for _, p := range list.Prefixes {
			isCanonical := p.IsValid() && p == p.Masked() && !p.Addr().Is4In6()
			if !isCanonical || IsUnroutable(p) {
				t.Errorf("Read(%q) returned %s, want only canonical, routable prefixes", text, p)
			}
		}
	})
}

// TestReadLimitsPrefixCount checks that a short file of wide ranges cannot exhaust memory.
func TestReadLimitsPrefixCount(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	line := "2001:db8::1-2001:db8:ffff:ffff:ffff:ffff:ffff:fffe\n" // about 190 prefixes

	list, err := Read(strings.NewReader(strings.Repeat(line, 25_000)))

	if !errors.Is(err, errTooManyEntries) {
		t.Errorf("Read returned %v, want %v", err, errTooManyEntries)
	}
	if len(list.Prefixes) > maxPrefixes {
		t.Errorf("Read returned %d prefixes, want at most %d", len(list.Prefixes), maxPrefixes)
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

// Each input begins with start, and then repeats a text forever. Read must give up soon after the limit that applies.
func TestReadRejectsEndlessInput(t *testing.T) {
	type limit struct {
		megabytes int
		err       string
	}
	valueLimit := limit{1, "a JSON value is larger than the limit of 1 MB"}
	noEntryLimit := limit{32, errNoEntry.Error()}
	inputLimit := limit{256, "the input is larger than the limit of 256 MB"}
	filler := strings.Repeat("x", 1000)

	for _, tt := range []struct {
		name, start, repeated string
		limit                 limit
	}{
		{"JSON string", `["`, "x", valueLimit},
		{"JSON number", `[{"ip":1`, "1", valueLimit},
		{"JSON whitespace", `["192.0.2.7",`, " ", valueLimit},
		{"JSON strings without addresses", `["192.0.2.7",`, `"` + filler + `",`, noEntryLimit},
		{"line", "192.0.2.7 ", "x", noEntryLimit},
		{"comments", "192.0.2.7\n", "#" + filler + "\n", noEntryLimit},
		{"entries with long comments", "", "192.0.2.7\n#" + strings.Repeat(filler, 10) + "\n", inputLimit},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if testing.Short() && tt.limit != valueLimit {
				t.Skip("skipped in short mode: slow")
			}
			const minChunkSize = 4096 // tiny reads would be slow
			chunk := strings.Repeat(tt.repeated, 1+minChunkSize/len(tt.repeated))
			in := &endless{text: chunk}

			_, err := Read(io.MultiReader(strings.NewReader(tt.start), in))

			if err == nil || !strings.Contains(err.Error(), tt.limit.err) {
				t.Errorf("Read returned %v, want %q", err, tt.limit.err)
			}
			if maxBytes := (tt.limit.megabytes + 1) << 20; in.count > maxBytes {
				t.Errorf("Read consumed %d bytes, want at most %d", in.count, maxBytes)
			}
		})
	}
}

// The range consists of ::ffff:0:0/96, which holds the IPv4-mapped addresses, and one address on each side.
func TestRangeAroundMappedAddressesYieldsNoInvalidPrefix(t *testing.T) {
	const text = "::fffe:ffff:ffff-::1:0:0:0"

	list := mustRead(t, text)
	if len(list.Prefixes) != 0 || list.LeftOut != 3 {
		t.Errorf("Read(%q) = %+v, want all three prefixes left out as unroutable", text, list)
	}
}
