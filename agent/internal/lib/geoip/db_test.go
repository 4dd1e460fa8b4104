package geoip

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/maxmind/mmdbwriter"
	"github.com/maxmind/mmdbwriter/mmdbtype"
)

var built = time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)

// fileOf returns a database with these records.
func fileOf(t testing.TB, records map[string]mmdbtype.DataType) []byte {
	t.Helper()
	tree, err := mmdbwriter.New(mmdbwriter.Options{DatabaseType: "Test", BuildEpoch: built.Unix(), IncludeReservedNetworks: true})
	if err != nil {
		t.Fatal(err)
	}
	for prefix, record := range records {
		_, n, err := net.ParseCIDR(prefix)
		if err != nil {
			t.Fatal(err)
		}
		if err := tree.Insert(n, record); err != nil {
			t.Fatal(err)
		}
	}
	var b bytes.Buffer
	if _, err := tree.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func open(paths []string) *DB {
	b := New(paths)
	b.Refresh()
	return b
}

func write(t testing.TB, path string, b []byte, at time.Time) {
	t.Helper()
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(path, at, at); err != nil {
		t.Fatal(err)
	}
}

type m = mmdbtype.Map

func asRecord(n uint32, name string) m {
	return m{"autonomous_system_number": mmdbtype.Uint32(n), "autonomous_system_organization": mmdbtype.String(name)}
}

func TestRecordsOfAllMakers(t *testing.T) {
	want := Network{64496, "Example Net", "DE"}
	for name, files := range map[string][]m{
		"flat":                  {{"asn": mmdbtype.String("AS64496"), "as_name": mmdbtype.String("Example Net"), "country": mmdbtype.String("Germany"), "country_code": mmdbtype.String("DE")}},
		"flat, bare country":    {{"asn": mmdbtype.Uint32(64496), "as_name": mmdbtype.String("Example Net"), "country": mmdbtype.String("DE")}},
		"nested, in two files":  {asRecord(64496, "Example Net"), {"country": m{"iso_code": mmdbtype.String("DE")}}},
		"registered, two files": {{"registered_country": m{"iso_code": mmdbtype.String("DE")}}, asRecord(64496, "Example Net")},
	} {
		t.Run(name, func(t *testing.T) {
			var paths []string
			for i, r := range files {
				path := filepath.Join(t.TempDir(), fmt.Sprint(i))
				write(t, path, fileOf(t, map[string]mmdbtype.DataType{"198.51.100.0/24": r, "2001:db8::/32": r}), built)
				paths = append(paths, path)
			}
			b := open(paths)
			for _, a := range []string{"198.51.100.7", "2001:db8::7"} {
				if got := b.Of(netip.MustParseAddr(a)); got != want {
					t.Errorf("%s: %+v, want %+v", a, got, want)
				}
			}
			if got := b.Of(netip.MustParseAddr("192.0.2.1")); got != (Network{}) {
				t.Errorf("an address that no database has: %+v", got)
			}
			if all := b.Troubles(built); len(all) > 0 {
				t.Error(all)
			}
		})
	}
}

// TestOddNames: a name that is no text does nothing to a terminal, and a word of two bytes is no country.
func TestOddNames(t *testing.T) {
	for country, want := range map[string]string{"de": "DE", "\u0131": "", "\x1b[": "", "D1": "", "": ""} {
		n := networkOf(map[string]any{"asn": uint64(64496), "as_name": "Ex\x1b[31m\u202eample\n\xc3", "country_code": country})
		if n.Name != "Ex[31mample" || n.Country != want {
			t.Errorf("%q: %+v", country, n)
		}
	}
}

func TestNetworksOfAnAS(t *testing.T) {
	path := filepath.Join(t.TempDir(), "as.mmdb")
	write(t, path, fileOf(t, map[string]mmdbtype.DataType{
		"198.51.100.0/24": asRecord(64496, "Example Net"), "192.0.2.0/25": asRecord(64496, "Example Net"), "2001:db8:5::/48": asRecord(64496, "Example Net"),
		"203.0.113.0/24": asRecord(64497, "Another"),
	}), built)
	var got []string
	name := open([]string{path}).NetworksOf(64496, func(p netip.Prefix) { got = append(got, p.String()) })
	slices.Sort(got)
	if want := []string{"192.0.2.0/25", "198.51.100.0/24", "2001:db8:5::/48"}; name != "Example Net" || !slices.Equal(got, want) {
		t.Errorf("%s: %v, want %v", name, got, want)
	}
}

// endless makes each of the first nodes lead to the next one on both sides: so many ways to a leaf nobody can go. A node has two numbers
// of 28 bits, the third byte between them is for their upper bits.
func endless(b []byte) []byte {
	b = bytes.Clone(b)
	for i := range 90 {
		next := byte(i + 1)
		copy(b[7*i:], []byte{0, 0, next, 0, 0, 0, next})
	}
	return b
}

// A weekly job replaces the file. Whatever it leaves, the agent goes on with a good one.
func TestReplacedFile(t *testing.T) {
	path, a := filepath.Join(t.TempDir(), "as.mmdb"), netip.MustParseAddr("198.51.100.7")
	old := fileOf(t, map[string]mmdbtype.DataType{"198.51.100.0/24": asRecord(64496, "Old")})
	next := fileOf(t, map[string]mmdbtype.DataType{"198.51.100.0/24": asRecord(64497, "New")})
	b := open([]string{path})
	if ases, _ := b.Knows(); ases || !strings.Contains(b.Troubles(built)[path], "no such file") {
		t.Errorf("without a file: %v", b.Troubles(built))
	}
	steps := []struct {
		name    string
		file    []byte
		polls   int
		as      uint32
		trouble string
	}{
		{"it comes", old, 2, 64496, ""},
		{"it is being written", next[:len(next)/2], 1, 64496, ""},
		{"the job died", next[:len(next)/2+1], 2, 64496, "the one of 2026-12-01 stays in use"},
		{"a page of an error", []byte("<html>429 Too Many Requests</html>"), 2, 64496, "no whole database"},
		{"of other things", fileOf(t, map[string]mmdbtype.DataType{"198.51.100.0/24": m{"domain": mmdbtype.String("example.net")}}), 2, 64496, "neither AS numbers nor countries"},
		{"half written over", endless(old), 2, 64496, "it is damaged"},
		{"a new one", next, 2, 64497, ""},
	}
	for i, s := range steps {
		write(t, path, s.file, built.Add(time.Duration(i)*time.Hour))
		for range s.polls {
			b.Refresh()
		}
		trouble := b.Troubles(built)[path]
		if got := b.Of(a).AS; got != s.as || s.trouble == "" && trouble != "" || !strings.Contains(trouble, s.trouble) {
			t.Errorf("%s: AS%d, want AS%d; trouble %q, want %q", s.name, got, s.as, trouble, s.trouble)
		}
	}
	if got := b.Troubles(built.Add(oldAfter + time.Hour))[path]; !strings.Contains(got, "is of 2026-12-01") {
		t.Errorf("an old file: %q", got)
	}
}

// FuzzDatabase gives the reader files that are not whole, or not databases.
func FuzzDatabase(f *testing.F) {
	good := fileOf(f, map[string]mmdbtype.DataType{"198.51.100.0/24": asRecord(64496, "Example Net")})
	f.Add(good)
	f.Add(good[:len(good)/2])
	f.Add([]byte("\xab\xcd\xefMaxMind.com"))
	f.Fuzz(func(t *testing.T, b []byte) {
		path := filepath.Join(t.TempDir(), "x.mmdb")
		write(t, path, b, built)
		book := open([]string{path})
		book.Of(netip.MustParseAddr("198.51.100.7"))
		book.NetworksOf(64496, func(netip.Prefix) {})
		ases, countries := book.Knows()
		if trouble := book.Troubles(built)[path]; (ases || countries) == strings.Contains(trouble, "cannot be used") {
			t.Errorf("knows %v %v, trouble %q", ases, countries, trouble)
		}
	})
}
