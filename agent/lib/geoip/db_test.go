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

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

var buildTime = time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)

// buildDatabase returns a database file with the given records.
func buildDatabase(t testing.TB, records map[string]mmdbtype.DataType) []byte {
	t.Helper()
	tree, err := mmdbwriter.New(mmdbwriter.Options{
		DatabaseType:            "Test",
		BuildEpoch:              buildTime.Unix(),
		IncludeReservedNetworks: true,
	})
	if err != nil {
		t.Fatal(err)
	}

	for prefix, record := range records {
		_, network, err := net.ParseCIDR(prefix)
		if err != nil {
			t.Fatal(err)
		}
		if err := tree.Insert(network, record); err != nil {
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
	db := New(paths)
	db.Refresh()
	return db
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

type (
	recordMap = mmdbtype.Map
	text      = mmdbtype.String
)

func asRecord(n uint32, name string) recordMap {
	return recordMap{"autonomous_system_number": mmdbtype.Uint32(n), "autonomous_system_organization": text(name)}
}

func TestLookupReadsAllVendorFormats(t *testing.T) {
	want := Network{64496, "Example Net", "DE"}
	for name, files := range map[string][]recordMap{
		"flat": {{
			"asn":          text("AS64496"),
			"as_name":      text("Example Net"),
			"country":      text("Germany"),
			"country_code": text("DE"),
		}},
		"flat, bare country": {
			{"asn": mmdbtype.Uint32(64496), "as_name": text("Example Net"), "country": text("DE")},
		},
		"nested, in two files": {
			asRecord(64496, "Example Net"),
			{"country": recordMap{"iso_code": text("DE")}},
		},
		"registered, two files": {
			{"registered_country": recordMap{"iso_code": text("DE")}},
			asRecord(64496, "Example Net"),
		},
	} {
		t.Run(name, func(t *testing.T) {
			var paths []string
			for i, r := range files {
				path := filepath.Join(t.TempDir(), fmt.Sprint(i))
				data := buildDatabase(t, map[string]mmdbtype.DataType{"198.51.100.0/24": r, "2001:db8::/32": r})
				writeFileAt(t, path, data, buildTime)
				paths = append(paths, path)
			}

			db := openDB(paths)
			for _, a := range []string{"198.51.100.7", "2001:db8::7"} {
				if got := db.Lookup(netip.MustParseAddr(a)); got != want {
					t.Errorf("Lookup(%s) = %+v, want %+v", a, got, want)
				}
			}
			if got := db.Lookup(netip.MustParseAddr("192.0.2.1")); got != (Network{}) {
				t.Errorf("Lookup(192.0.2.1) = %+v, want nothing", got)
			}
			if problems := db.Problems(buildTime); len(problems) > 0 {
				t.Errorf("Problems() = %v, want none", problems)
			}
		})
	}
}

// Control characters are removed from names, and only two ASCII letters form a country code.
func TestParseRecordSanitizesNameAndCountry(t *testing.T) {
	// U+0131 is a dotless i: it takes two bytes, and its upper case is an ASCII letter.
	for country, want := range map[string]string{"de": "DE", "\u0131": "", "\x1b[": "", "D1": "", "": ""} {
		got := parseRecord(map[string]any{
			"asn":          uint64(64496),
			"as_name":      "Ex\x1b[31m\u202eample\n\xc3",
			"country_code": country,
		})
		if want := (Network{AS: 64496, Name: "Ex[31mample", Country: want}); got != want {
			t.Errorf("parseRecord with the country %q = %+v, want %+v", country, got, want)
		}
	}
}

func TestVisitPrefixesListsNetworksOfAS(t *testing.T) {
	path := filepath.Join(t.TempDir(), "as.mmdb")
	writeFileAt(t, path, buildDatabase(t, map[string]mmdbtype.DataType{
		"198.51.100.0/24": asRecord(64496, "Example Net"),
		"192.0.2.0/25":    asRecord(64496, "Example Net"),
		"2001:db8:5::/48": asRecord(64496, "Example Net"),
		"203.0.113.0/24":  asRecord(64497, "Another"),
	}), buildTime)

	var got []string
	name := openDB([]string{path}).VisitPrefixes(64496, func(p netip.Prefix) { got = append(got, p.String()) })
	slices.Sort(got)

	if name != "Example Net" {
		t.Errorf("VisitPrefixes(64496) = %q, want Example Net", name)
	}
	if want := []string{"192.0.2.0/25", "198.51.100.0/24", "2001:db8:5::/48"}; !slices.Equal(got, want) {
		t.Errorf("VisitPrefixes(64496) visited %v, want %v", got, want)
	}
}

// corruptTree points both children of each of the first nodes to the next node, which creates too many paths to
// traverse. A node holds two 28-bit numbers, whose upper bits share the middle byte.
func corruptTree(b []byte) []byte {
	b = bytes.Clone(b)
	const nodeSize = 7 // bytes
	for i := range 90 {
		next := byte(i + 1)
		copy(b[nodeSize*i:], []byte{0, 0, next, 0, 0, 0, next})
	}
	return b
}

// A weekly job replaces the file. Whatever it leaves behind, the agent keeps using a valid database.
func TestRefreshKeepsLastValidDatabase(t *testing.T) {
	path := filepath.Join(t.TempDir(), "as.mmdb")
	a := netip.MustParseAddr("198.51.100.7")
	old := buildDatabase(t, map[string]mmdbtype.DataType{"198.51.100.0/24": asRecord(64496, "Old")})
	next := buildDatabase(t, map[string]mmdbtype.DataType{"198.51.100.0/24": asRecord(64497, "New")})

	otherType := buildDatabase(t, map[string]mmdbtype.DataType{
		"198.51.100.0/24": recordMap{"domain": text("example.net")},
	})

	db := openDB([]string{path})
	if ases, _ := db.Coverage(); ases {
		t.Error("Coverage() without a file reports AS numbers, want none")
	}
	if got := db.Problems(buildTime)[path]; !strings.Contains(got, "no such file") {
		t.Errorf("problem without a file = %q, want it to say that the file is missing", got)
	}

	// Refresh loads a file only when two polls find it unchanged. The old database has AS64496, and the next AS64497.
	steps := []struct {
		name        string
		file        []byte
		polls       int
		wantAS      uint32
		wantProblem string
	}{
		{"the file appears", old, 2, 64496, ""},
		{"it is being written", next[:len(next)/2], 1, 64496, ""},
		{"the job died", next[:len(next)/2+1], 2, 64496, "the version built on 2026-12-01 stays in use"},
		{"an HTML error page", []byte("<html>429 Too Many Requests</html>"), 2, 64496, "not a complete MaxMind DB"},
		{"another database type", otherType, 2, 64496, "neither AS numbers nor countries"},
		{"half written over", corruptTree(old), 2, 64496, "database is corrupt"},
		{"a new one", next, 2, 64497, ""},
	}
	for i, step := range steps {
		writeFileAt(t, path, step.file, buildTime.Add(time.Duration(i)*time.Hour))
		for range step.polls {
			db.Refresh()
		}

		if got := db.Lookup(a).AS; got != step.wantAS {
			t.Errorf("%s: Lookup(%s) = AS%d, want AS%d", step.name, a, got, step.wantAS)
		}
		problem := db.Problems(buildTime)[path]
		if step.wantProblem == "" && problem != "" {
			t.Errorf("%s: problem = %q, want none", step.name, problem)
		}
		if !strings.Contains(problem, step.wantProblem) {
			t.Errorf("%s: problem = %q, want it to contain %q", step.name, problem, step.wantProblem)
		}
	}

	got := db.Problems(buildTime.Add(staleAfter + time.Hour))[path]
	if want := "is out of date (built on 2026-12-01)"; !strings.Contains(got, want) {
		t.Errorf("problem of an old file = %q, want it to contain %q", got, want)
	}
}

// FuzzDatabase loads truncated and invalid database files.
func FuzzDatabase(f *testing.F) {
	good := buildDatabase(f, map[string]mmdbtype.DataType{"198.51.100.0/24": asRecord(64496, "Example Net")})
	f.Add(good)
	f.Add(good[:len(good)/2])
	f.Add([]byte("\xab\xcd\xefMaxMind.com")) // only the marker of the metadata

	f.Fuzz(func(t *testing.T, b []byte) {
		path := filepath.Join(t.TempDir(), "x.mmdb")
		writeFileAt(t, path, b, buildTime)

		db := openDB([]string{path})
		db.Lookup(netip.MustParseAddr("198.51.100.7"))
		db.VisitPrefixes(64496, func(netip.Prefix) {})

		ases, countries := db.Coverage()
		problem := db.Problems(buildTime)[path]
		if loaded := ases || countries; loaded == strings.Contains(problem, "cannot load") {
			t.Errorf("Coverage() = %t, %t with the problem %q; want either data or a load error",
				ases, countries, problem)
		}
	})
}
