package mtaconf

import (
	"fmt"
	"strings"
	"testing"
)

// nestedTable returns a cidr table with a rule before, within and after the given number of conditions.
func nestedTable(depth int, innerRules string) string {
	var table strings.Builder
	table.WriteString("192.0.2.1 OK\n")
	for i := range depth {
		fmt.Fprintf(&table, "if !2001:db8:%x::1\n", i+1)
	}
	return table.String() + innerRules + strings.Repeat("endif\n", depth) + "192.0.2.3 OK\n"
}

func TestCIDRTableLimits(t *testing.T) {
	const inner, outer = "2001:db8::/64 OK\n", "192.0.2.1/32 192.0.2.3/32"
	for _, tt := range []struct{ name, table, wantStart, note string }{
		{"at the limit", nestedTable(maxCIDRDepth, inner), outer + " 2001:db8::/64]", ""},
		{"one level more", nestedTable(maxCIDRDepth+1, inner), outer + "]", "nested more than 32 deep"},
		{"an invalid rule too", nestedTable(4900, inner) + "x\n", outer + "]", "nested more than 32 deep"},
		{
			"many networks for each rule", nestedTable(maxCIDRDepth, strings.Repeat("2001:db8::/32 OK\n", 9000)),
			"192.0.2.1/32 2001:db8::/48", "more than 20000 networks",
		},
	} {
		nets, notes := parseNetworks("cidr:/table", func(string) ([]byte, error) { return []byte(tt.table), nil })
		if got := fmt.Sprint(nets); !strings.HasPrefix(got, "["+tt.wantStart) {
			t.Errorf("%s: got %.200s, want [%s", tt.name, got, tt.wantStart)
		}
		if got := strings.Join(notes, "\n"); !strings.Contains(got, tt.note) || (got == "") != (tt.note == "") {
			t.Errorf("%s: got the notes %q, want %q", tt.name, notes, tt.note)
		}
	}
}

func TestRelayHostsReportsExcessiveNesting(t *testing.T) {
	const (
		eximPath   = "/etc/exim.conf"
		eximHosts  = "hostlist relay_from_hosts = 192.0.2.1"
		smtpdPath  = "/etc/smtpd.conf"
		smtpdHosts = "match from src 192.0.2.1 for any action relay\n"
	)
	manyHosts := "A = 192.0.2.1\n" + strings.Repeat("A == A : A\n", 14)
	for _, tt := range []struct{ name, path, config, note string }{
		{"Exim includes", eximPath, eximHosts + "\n.include " + eximPath, "more than 10000 files"},
		{"Exim lines", eximPath, eximHosts + strings.Repeat("\n.include "+eximPath, 1000), "more than 100000 lines"},
		{"Exim macros", eximPath, eximHosts + "\nA = x" + strings.Repeat("\nA == AA", 60), "more than 8 MB"},
		{"Exim lists", eximPath, eximHosts + " : +relay_from_hosts", "more than 32 named lists and files"},
		{"Exim items", eximPath, manyHosts + eximHosts + " : +relay_from_hosts : A", "more than 10000 entries"},
		{"OpenSMTPD includes", smtpdPath, smtpdHosts + "include " + smtpdPath, "more than 10000 files"},
		{"OpenSMTPD lines", smtpdPath, smtpdHosts + strings.Repeat("\n", 90_000) + "include " + smtpdPath, "lines"},
		{"OpenSMTPD macros", smtpdPath, smtpdHosts + "a = x" + strings.Repeat("\na = $a$a", 60), "more than 8 MB"},
	} {
		hosts, notes := RelayHosts(t.Context(), hostWithFiles(t, map[string]string{tt.path: tt.config}))
		if got := joinRelayHosts(hosts); got != "192.0.2.1/32" {
			t.Errorf("%s: got %q, want 192.0.2.1/32", tt.name, got)
		}
		if len(notes) != 1 || !strings.Contains(notes[0], tt.note) {
			t.Errorf("%s: got the notes %q, want one with %q", tt.name, notes, tt.note)
		}
	}
}

func TestRelayHostsStopsAtTruncatedExclusion(t *testing.T) {
	config := "hostlist relay_from_hosts = 198.51.100.1 : !+guests : 192.0.2.0/24\n" +
		"hostlist guests = " + strings.Repeat("192.0.2.1 : ", maxNetworkItems) + "192.0.2.2"
	hosts, _ := RelayHosts(t.Context(), hostWithFiles(t, map[string]string{"/etc/exim.conf": config}))
	if got := joinRelayHosts(hosts); got != "198.51.100.1/32" {
		t.Errorf("got %q, want 198.51.100.1/32", got)
	}
}

func TestRelayHostsReadsManyIncludes(t *testing.T) {
	for _, tt := range []struct{ path, directive, hosts string }{
		{"/etc/exim.conf", ".include_if_exists", "hostlist relay_from_hosts = 192.0.2.1"},
		{"/etc/smtpd.conf", "include", "match from src 192.0.2.1 for any action relay"},
	} {
		config := strings.Repeat(tt.directive+" /etc/shared\n", 500) + tt.directive + " /etc/relay\n"
		files := map[string]string{tt.path: config, "/etc/shared": "# comment\n", "/etc/relay": tt.hosts}
		hosts, notes := RelayHosts(t.Context(), hostWithFiles(t, files))
		if got := joinRelayHosts(hosts); got != "192.0.2.1/32" || len(notes) > 0 {
			t.Errorf("%s: got %q and the notes %q, want 192.0.2.1/32", tt.path, got, notes)
		}
	}
}

func TestEximListExpandsEachNamedListOnce(t *testing.T) {
	config := "hosts_proxy = +a" + strings.Repeat(" : +a", 1000) +
		"\nhostlist a = +b" + strings.Repeat(" : +b", 1000) +
		"\nhostlist b = 192.0.2.1"
	opts := hostWithFiles(t, map[string]string{"/etc/exim.conf": config})
	items, err := eximList(t.Context(), &opts, "hosts_proxy")
	if got := fmt.Sprint(items); got != "[192.0.2.1]" || err != nil {
		t.Errorf("got %.100s, %v; want [192.0.2.1]", got, err)
	}
}
