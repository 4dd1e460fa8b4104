package mtaconf

import (
	"errors"
	"net/netip"
	"os/exec"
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

func TestMyNetworksParsesPostconfOutput(t *testing.T) {
	const usable = "127.0.0.0/8 [::ffff:127.0.0.0]/104, [::1]/128 192.0.2.7,[2001:db8::1] 198.51.100.9/24"
	unusable := []string{
		"!10.0.0.1", "hash:/etc/postfix/nets", "/etc/nets", "$mynetworks",
		"1.2.3", "[::1", "10.0.0.0/33", "[::ffff:1.2.3.4]/90",
	}
	value := usable + "\t" + strings.Join(unusable, " ")
	conf := fakeCommand(t, `[ "$*" = "-x -h mynetworks" ] || exit 1; cat <<'END'`+"\n"+value+"\nEND")

	nets, notes, err := MyNetworks(t.Context(), DiscoverOptions{Postconf: conf})
	must(t, err)

	var want []netip.Prefix
	for _, s := range []string{"127.0.0.0/8", "::1/128", "192.0.2.7/32", "2001:db8::1/128", "198.51.100.0/24"} {
		want = append(want, netip.MustParsePrefix(s))
	}
	if !slices.Equal(nets, want) {
		t.Errorf("MyNetworks = %v, want %v", nets, want)
	}
	if len(notes) != len(unusable) {
		t.Fatalf("got the notes %q, want one for each of %q", notes, unusable)
	}
	if !strings.Contains(notes[0], "exclusion") {
		t.Errorf("the note on %s is %q, want one about an exclusion", unusable[0], notes[0])
	}
}

func TestMyNetworksWithoutPostfixInstalled(t *testing.T) {
	_, _, err := MyNetworks(t.Context(), DiscoverOptions{Postconf: "no-such-postconf"})
	if !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("MyNetworks without Postfix returned %v, want exec.ErrNotFound", err)
	}
}

func TestParseNetworksAcceptsEmptyValue(t *testing.T) {
	if nets, notes := parseNetworks(" , \n"); nets != nil || notes != nil {
		t.Errorf("parseNetworks of an empty value = %v, %q; want nothing", nets, notes)
	}
}
