package flood

import (
	"math/rand/v2"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"
)

// Each line of names.txt has "server" or "generic", an address and its PTR name. A name that isMailServerName is known
// to get wrong is marked "misclassified".
func TestIsMailServerName(t *testing.T) {
	data, err := os.ReadFile("testdata/names.txt")
	if err != nil {
		t.Fatal(err)
	}

	for line := range strings.Lines(string(data)) {
		fields := strings.Fields(line)
		if len(fields) == 0 || fields[0] == "#" {
			continue
		}
		misclassified := len(fields) == 4 && fields[3] == "misclassified"
		validKind := fields[0] == "server" || fields[0] == "generic"
		if !validKind || (len(fields) != 3 && !misclassified) {
			t.Fatalf("got line %q, want a kind, an address, a name and optionally \"misclassified\"", line)
		}

		addr := netip.MustParseAddr(fields[1])
		name := fields[2]
		want := fields[0] == "server"
		got := isMailServerName(name, addr)
		if misclassified && got == want {
			t.Errorf("isMailServerName(%q, %s) = %t, want %t as marked; remove the mark", name, addr, got, !want)
		}
		if !misclassified && got != want {
			t.Errorf("isMailServerName(%q, %s) = %t, want %t", name, addr, got, want)
		}
	}
}

// A random label can contain a pool word or the digits of a short octet by chance.
func TestIsMailServerNameWithRandomLabel(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		label := strconv.FormatUint(rng.Uint64()>>12, 36) // about ten letters and digits
		name := "aspen." + label + ".example.net"
		addr := netip.AddrFrom4([4]byte{198, 18, byte(rng.IntN(10)), byte(rng.IntN(10))})
		if !isMailServerName(name, addr) {
			t.Errorf("isMailServerName(%q, %s) = false, want true", name, addr)
		}
	}
}

func TestRegisteredDomain(t *testing.T) {
	tests := []struct{ name, want string }{
		{"mx.a.example.org", "example.org"},
		{"example.org", "example.org"},
		{"mx.example.co.uk", "example.co.uk"},
		{"mx.example.duckdns.org", "duckdns.org"},
		{"duckdns.org", "duckdns.org"},
		{"ec2-192-0-2-1.eu-west-2.compute.amazonaws.com", "amazonaws.com"}, // private wildcard
		{"mx.example.amazonaws.com", "amazonaws.com"},
		{"mx.example.myspreadshop.co.uk", "myspreadshop.co.uk"},
		{"mx.example.co.ck", "example.co.ck"}, // ICANN wildcard
		{"mx.www.ck", "www.ck"},               // exception to the wildcard
		{"mx.example.test", "example.test"},   // unlisted top-level domain
		{"co.uk", "co.uk"},
		{"localhost", "localhost"},
		{"", ""},
	}
	for _, tt := range tests {
		if got := registeredDomain(tt.name); got != tt.want {
			t.Errorf("registeredDomain(%q) = %q, want %q", tt.name, got, tt.want)
		}
	}
}

// FuzzServerName checks that no name or address causes a panic.
func FuzzServerName(f *testing.F) {
	names := []string{
		"", ".", "..", ".com", "a..com", "a.com.", "192.0.2.1", "::1", "\xff\x00.example.org",
		"a..compute.amazonaws.com", "host-192-0-2-1.example.com",
		strings.Repeat("0", 1<<14) + ".example.com", strings.Repeat("-.", 1<<13) + "duckdns.org",
	}
	for _, name := range names {
		f.Add(name, []byte{})
		f.Add(name, []byte{192, 0, 2, 1})
		f.Add(name, netip.MustParseAddr("2001:db8::1").AsSlice())
	}

	f.Fuzz(func(t *testing.T, name string, ip []byte) {
		addr, _ := netip.AddrFromSlice(ip)
		isMailServerName(name, addr)
		if got := registeredDomain(name); !strings.HasSuffix(name, got) {
			t.Errorf("registeredDomain(%q) = %q, want a suffix of the name", name, got)
		}
	})
}
