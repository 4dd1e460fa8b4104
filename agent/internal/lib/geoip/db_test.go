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

var buildTime = time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)

// buildDatabase returns a database file with the given records.
func buildDatabase(t testing.TB, records map[string]mmdbtype.DataType) []byte {
	t.Helper()
	tree, err := mmdbwriter.New(mmdbwriter.Options{DatabaseType: "Test", BuildEpoch: buildTime.Unix(), IncludeReservedNetworks: true})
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

func openDB(paths []string) *DB {
	b := New(paths)
	b.Refresh()
	return b
}

func writeFileAt(t testing.TB, path string, b []byte, at time.Time) {
	t.Helper()
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(path, at, at); err != nil {
		t.Fatal(err)
	}
}

type recordMap = mmdbtype.Map

func asRecord(n uint32, name string) recordMap {
	return recordMap{"autonomous_system_number": mmdbtype.Uint32(n), "autonomous_system_organization": mmdbtype.String(name)}
}

func TestLookupReadsAllVendorFormats(t *testing.T) {
	want := Network{64496, "Example Net", "DE"}
	for name, files := range map[string][]recordMap{
		"flat":                  {{"asn": mmdbtype.String("AS64496"), "as_name": mmdbtype.String("Example Net"), "country": mmdbtype.String("Germany"), "country_code": mmdbtype.String("DE")}},
		"flat, bare country":    {{"asn": mmdbtype.Uint32(64496), "as_name": mmdbtype.String("Example Net"), "country": mmdbtype.String("DE")}},
		"nested, in two files":  {asRecord(64496, "Example Net"), {"country": recordMap{"iso_code": mmdbtype.String("DE")}}},
		"registered, two files": {{"registered_country": recordMap{"iso_code": mmdbtype.String("DE")}}, asRecord(64496, "Example Net")},
	} {
		t.Run(name, func(t *testing.T) {
			var paths []string
			for i, r := range files {
				path := filepath.Join(t.TempDir(), fmt.Sprint(i))
				writeFileAt(t, path, buildDatabase(t, map[string]mmdbtype.DataType{"198.51.100.0/24": r, "2001:db8::/32": r}), buildTime)
				paths = append(paths, path)
			}
			b := openDB(paths)
			for _, a := range []string{"198.51.100.7", "2001:db8::7"} {
				if got := b.Lookup(netip.MustParseAddr(a)); got != want {
					t.Errorf("%s: %+v, want %+v", a, got, want)
				}
			}
			if got := b.Lookup(netip.MustParseAddr("192.0.2.1")); got != (Network{}) {
				t.Errorf("unknown address: %+v", got)
			}
			if all := b.Problems(buildTime); len(all) > 0 {
				t.Error(all)
			}
		})
	}
}

// Control characters are removed from names, and only two ASCII letters form a country code.
func TestParseRecordSanitizesNameAndCountry(t *testing.T) {
	for country, want := range map[string]string{"de": "DE", "\u0131": "", "\x1b[": "", "D1": "", "": ""} {
		n := parseRecord(map[string]any{"asn": uint64(64496), "as_name": "Ex\x1b[31m\u202eample\n\xc3", "country_code": country})
		if n.Name != "Ex[31mample" || n.Country != want {
			t.Errorf("%q: %+v", country, n)
		}
	}
}

func TestVisitPrefixesListsNetworksOfAS(t *testing.T) {
	path := filepath.Join(t.TempDir(), "as.mmdb")
	writeFileAt(t, path, buildDatabase(t, map[string]mmdbtype.DataType{
		"198.51.100.0/24": asRecord(64496, "Example Net"), "192.0.2.0/25": asRecord(64496, "Example Net"), "2001:db8:5::/48": asRecord(64496, "Example Net"),
		"203.0.113.0/24": asRecord(64497, "Another"),
	}), buildTime)
	var got []string
	name := openDB([]string{path}).VisitPrefixes(64496, func(p netip.Prefix) { got = append(got, p.String()) })
	slices.Sort(got)
	if want := []string{"192.0.2.0/25", "198.51.100.0/24", "2001:db8:5::/48"}; name != "Example Net" || !slices.Equal(got, want) {
		t.Errorf("%s: %v, want %v", name, got, want)
	}
}

// corruptTree points both children of each of the first nodes to the next node, which creates too many paths to
// traverse. A node holds two 28-bit numbers, whose upper bits share the middle byte.
func corruptTree(b []byte) []byte {
	b = bytes.Clone(b)
	for i := range 90 {
		next := byte(i + 1)
		copy(b[7*i:], []byte{0, 0, next, 0, 0, 0, next})
	}
	return b
}

// A weekly job replaces the file. Whatever it leaves behind, the agent keeps using a valid database.
func TestRefreshKeepsLastValidDatabase(t *testing.T) {
	path := filepath.Join(t.TempDir(), "as.mmdb")
	a := netip.MustParseAddr("198.51.100.7")
	old := buildDatabase(t, map[string]mmdbtype.DataType{"198.51.100.0/24": asRecord(64496, "Old")})
	next := buildDatabase(t, map[string]mmdbtype.DataType{"198.51.100.0/24": asRecord(64497, "New")})
	b := openDB([]string{path})
	if ases, _ := b.Coverage(); ases || !strings.Contains(b.Problems(buildTime)[path], "no such file") {
		t.Errorf("without a file: %v", b.Problems(buildTime))
	}
	steps := []struct {
		name    string
		file    []byte
		polls   int
		as      uint32
		problem string
	}{
		{"the file appears", old, 2, 64496, ""},
		{"it is being written", next[:len(next)/2], 1, 64496, ""},
		{"the job died", next[:len(next)/2+1], 2, 64496, "the version built on 2026-12-01 stays in use"},
		{"an HTML error page", []byte("<html>429 Too Many Requests</html>"), 2, 64496, "not a complete MaxMind DB"},
		{"another database type", buildDatabase(t, map[string]mmdbtype.DataType{"198.51.100.0/24": recordMap{"domain": mmdbtype.String("example.net")}}), 2, 64496, "neither AS numbers nor countries"},
		{"half written over", corruptTree(old), 2, 64496, "database is corrupt"},
		{"a new one", next, 2, 64497, ""},
	}
	for i, s := range steps {
		writeFileAt(t, path, s.file, buildTime.Add(time.Duration(i)*time.Hour))
		for range s.polls {
			b.Refresh()
		}
		problem := b.Problems(buildTime)[path]
		if got := b.Lookup(a).AS; got != s.as || s.problem == "" && problem != "" || !strings.Contains(problem, s.problem) {
			t.Errorf("%s: AS%d, want AS%d; problem %q, want %q", s.name, got, s.as, problem, s.problem)
		}
	}
	if got := b.Problems(buildTime.Add(staleAfter + time.Hour))[path]; !strings.Contains(got, "is out of date (built on 2026-12-01)") {
		t.Errorf("an old file: %q", got)
	}
}

// FuzzDatabase loads truncated and invalid database files.
func FuzzDatabase(f *testing.F) {
	good := buildDatabase(f, map[string]mmdbtype.DataType{"198.51.100.0/24": asRecord(64496, "Example Net")})
	f.Add(good)
	f.Add(good[:len(good)/2])
	f.Add([]byte("\xab\xcd\xefMaxMind.com"))
	f.Fuzz(func(t *testing.T, b []byte) {
		path := filepath.Join(t.TempDir(), "x.mmdb")
		writeFileAt(t, path, b, buildTime)
		db := openDB([]string{path})
		db.Lookup(netip.MustParseAddr("198.51.100.7"))
		db.VisitPrefixes(64496, func(netip.Prefix) {})
		ases, countries := db.Coverage()
		if problem := db.Problems(buildTime)[path]; (ases || countries) == strings.Contains(problem, "cannot load") {
			t.Errorf("coverage %v %v, problem %q", ases, countries, problem)
		}
	})
}
