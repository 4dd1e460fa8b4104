package mtaconf

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestParseNetworkWithBrackets(t *testing.T) {
	for word, want := range map[string]string{
		"[2001:db8::]/64":        "2001:db8::/64",
		"[2001:db8::/64]":        "2001:db8::/64",
		"[192.0.2.0/24]":         "192.0.2.0/24",
		"[::ffff:192.0.2.0/120]": "192.0.2.0/24",
		"[2001:db8::/64":         "invalid Prefix",
		"[2001:db8::/6]4":        "invalid Prefix",
		"[2001:db8::/64]/64":     "invalid Prefix",
	} {
		if got, _ := parseNetwork(word); got.String() != want {
			t.Errorf("parseNetwork(%q) = %s, want %s", word, got, want)
		}
	}
}

// networkFiles holds the files that the values in TestParseNetworks name.
var networkFiles = map[string]string{
	"/list":   "# offices\r\n!192.0.2.128/25, 192.0.2.0/24 # and 198.51.100.0/24\r\n[2001:db8::]/64\r\n",
	"/nested": "/list\nhash:/hash\n",
	"/loop":   "192.0.2.7\n/loop\n",
	"/secret": "ldap:secret\n",
	"/hash":   "198.51.100.7 OK\n2001:DB8:1::7\n  REJECT\n",
	"/keys":   "192.0.2.0/24 OK\n192.0.2 OK\n[2001:db8::7] OK\n2001:db8:0::8 OK\n192.0.2.9\n198.51.100.7 OK\n",
	"/cidr":   "192.0.2.0/25 OK\n# 198.51.100.0/24 OK\n2001:db8::/64\n\tREJECT\n",
	"/if": "IF 192.0.2.0/24\nif !192.0.2.0/25\n!192.0.2.192/26 OK\nendif\n198.51.100.0/24 OK\nENDIF\n" +
		"203.0.113.7 OK\n",
	"/bad-if":  "if 192.0.2.1/24\n198.51.100.0/24 OK\nendif\n192.0.2.1/24 OK\n192.0.2.9\n203.0.113.7 OK\n",
	"/negated": "!192.0.2.0/24 OK\n",
	"/large":   strings.Repeat("#", maxTableSize-len("\n192.0.2.0/2")) + "\n192.0.2.0/2",
}

func readNetworkFile(path string) ([]byte, error) {
	if text, ok := networkFiles[path]; ok {
		return []byte(text), nil
	}
	return nil, os.ErrNotExist
}

func TestParseNetworks(t *testing.T) {
	tests := []struct{ value, want, note string }{
		{" , \n", "", ""},
		{"127.0.0.0/8 [::ffff:127.0.0.0]/104, [::1]/128 localhost", "127.0.0.0/8 ::1/128", ""},
		{"192.0.2.7,[2001:db8::1]\t[::ffff:198.51.100.0]/120", "192.0.2.7/32 2001:db8::1/128", ""},
		{"192.0.2.7 # 192.0.2.8", "192.0.2.7/32", ""},
		{"10.0.0.0/8 11.0.0.0/8", "10.0.0.0/8 11.0.0.0/8", ""},
		{"198.51.100.9/24", "", "host bits"},
		{"2001:db8::/64 192.0.2.7", "192.0.2.7/32", "unsupported table type"},
		{"relay.example.org 192.0.2.7", "192.0.2.7/32", "not an IP address"},

		// The first match decides.
		{"!192.0.2.0/25 192.0.2.0/24", "192.0.2.128/25", ""},
		{"192.0.2.0/24 !192.0.2.0/25", "192.0.2.0/24", ""},
		{"!!192.0.2.7", "192.0.2.7/32", ""},
		{"!192.0.2.7 0.0.0.0/0", "0.0.0.0/0", ""},
		{"192.0.2.7 !bad.example.org 198.51.100.0/24", "192.0.2.7/32", "and all later entries"},
		{"!mysql:/sql.cf 198.51.100.0/24", "", "and all later entries"},

		{"/list", "192.0.2.0/25 2001:db8::/64", ""},
		{"!/list 192.0.2.0/24", "192.0.2.128/25", ""},
		{"/nested", "192.0.2.0/25 198.51.100.7/32 2001:db8::/64 2001:db8:1::7/128", ""},
		{"/loop", "192.0.2.7/32", "more than 32 files"},
		{"/missing 192.0.2.7", "192.0.2.7/32", "does not exist"},
		{"/secret", "", `an entry of "/secret"`},
		{"/large", "", "too large"},

		{"proxy:lmdb:/hash", "198.51.100.7/32 2001:db8:1::7/128", ""},
		{"hash:/keys", "198.51.100.7/32", "plain IP address"},
		{"texthash:/hash", "198.51.100.7/32", "plain IP address"},
		{"!hash:/hash 198.51.100.6/31", "198.51.100.6/32", ""},
		{"proxy:mysql:/sql.cf", "", `table type "mysql"`},
		{"cidr:{ { 192.0.2.0/24 OK }, { 198.51.100.0/24 OK } } 203.0.113.7", "203.0.113.7/32", "cidr:{"},

		{"cidr:/cidr", "192.0.2.0/25 2001:db8::/64", ""},
		{"!cidr:/cidr 192.0.2.0/24", "192.0.2.128/25", ""},
		{"cidr:/if", "192.0.2.128/26 203.0.113.7/32", ""},
		{"cidr:/bad-if", "203.0.113.7/32", "valid rules"},
		{"cidr:/negated", "0.0.0.0/1", ""},
	}
	for _, tt := range tests {
		nets, notes := parseNetworks(tt.value, readNetworkFile)
		if got := strings.Trim(fmt.Sprint(nets), "[]"); got != tt.want {
			t.Errorf("parseNetworks(%q) = %s, want %s", tt.value, got, tt.want)
		}

		got := strings.Join(notes, "\n")
		if !strings.Contains(got, tt.note) || (got == "") != (tt.note == "") || strings.Contains(got, ":secret") {
			t.Errorf("parseNetworks(%q) has the notes %q, want %q and no text of a file", tt.value, notes, tt.note)
		}
	}
}

func TestMyNetworksReadsTableThatPostconfNames(t *testing.T) {
	path := filepath.Join(t.TempDir(), "networks")
	must(t, os.WriteFile(path, []byte("192.0.2.0/24 OK\n"), 0o600))
	conf := fakeCommand(t, `[ "$*" = "-x -h mynetworks" ] && echo cidr:`+path)

	nets, notes, err := MyNetworks(t.Context(), DiscoverOptions{Postconf: conf})
	must(t, err)
	if want := []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}; !slices.Equal(nets, want) || notes != nil {
		t.Errorf("MyNetworks = %v, %q; want %v and no notes", nets, notes, want)
	}
}

func TestMyNetworksReadsTableInContainer(t *testing.T) {
	snapshot, err := ReadSnapshot("/etc", func(path string) ([]byte, error) {
		if strings.HasPrefix(path, "/etc/") {
			return []byte("mynetworks = cidr:/cidr\n"), nil
		}
		return readNetworkFile(path)
	})
	must(t, err)

	nets, _, err := MyNetworks(t.Context(), DiscoverOptions{Container: snapshot})
	must(t, err)
	if got, want := fmt.Sprint(nets), "[192.0.2.0/25 2001:db8::/64]"; got != want {
		t.Errorf("MyNetworks = %s, want %s", got, want)
	}
}

func TestMyNetworksWithoutPostfixInstalled(t *testing.T) {
	_, _, err := MyNetworks(t.Context(), DiscoverOptions{Postconf: "no-such-postconf"})
	if !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("MyNetworks without Postfix returned %v, want exec.ErrNotFound", err)
	}
}
