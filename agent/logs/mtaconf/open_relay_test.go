package mtaconf

import (
	"strings"
	"testing"
)

// TestOpenRelayDetection checks that only those settings of Postfix are reported that let untrusted clients relay.
func TestOpenRelayDetection(t *testing.T) {
	const (
		defaultValue  = "permit_mynetworks, permit_sasl_authenticated, defer_unauth_destination"
		withArguments = "reject_rbl_client zen.example.org=127.0.0.[2..11] sleep 1 " + defaultValue
		local         = "127.0.0.0/8 [::1]/128 192.0.2.0/24"
	)
	for _, tt := range []struct {
		networks  string // mynetworks
		relay     string // smtpd_relay_restrictions
		recipient string // smtpd_recipient_restrictions
		want      string // a part of the warning; empty if there must be none
	}{
		{local, defaultValue, "", ""},
		{"0.0.0.0/0", defaultValue, "", "contains 0.0.0.0/0"},
		{"127.0.0.0/8, [::]/0", defaultValue, "", "contains ::/0"},
		{"127.0.0.0/8 172.0.0.0/8", defaultValue, "", "contains 172.0.0.0/8"},
		{"100.0.0.0/8", defaultValue, "", "contains 100.0.0.0/8"},
		{"192.0.0.0/8", defaultValue, "", "contains 192.0.0.0/8"},
		{"10.0.0.0/8 11.0.0.0/8 172.16.0.0/12 192.168.0.0/16", defaultValue, "", ""},
		{"0.0.0.0/0", "permit_sasl_authenticated, reject", "", ""},
		{"0.0.0.0/0", defaultValue, "permit_sasl_authenticated, reject_unauth_destination", ""},
		{local, "", "permit_mynetworks, reject_unauth_destination, permit", ""},
		{local, "permit", "", "add reject_unauth_destination"},
		{local, "permit", "reject_unauth_destination", ""},
		{local, "warn_if_reject reject_unauth_destination permit", "", "add reject_unauth_destination"},
		{local, "insiders_only, permit", "", ""},
		{"0.0.0.0/0", withArguments, "", "contains 0.0.0.0/0"},
		{local, "check_client_access hash:/x permit_mynetworks\n reject_unauth_destination", "", ""},
	} {
		nets, _ := parseNetworks(tt.networks, readTable)
		got := checkPostfixRelay(nets, tt.relay, tt.recipient)
		if tt.want == "" && got != "" {
			t.Errorf("checkPostfixRelay(%q, %q, %q) = %q, want no warning", tt.networks, tt.relay, tt.recipient, got)
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("checkPostfixRelay(%q, %q, %q) = %q, want %q", tt.networks, tt.relay, tt.recipient, got, tt.want)
		}
	}
}

// Each config is tried as the output of exim -bP, and as the config file of an Exim that the agent cannot run.
func TestEximOpenRelayDetection(t *testing.T) {
	for _, tt := range []struct {
		config string
		want   string // a part of the warning; empty if there must be none
	}{
		{"hostlist relay_from_hosts = <; 127.0.0.1 ; 0.0.0.0/0", "contains 0.0.0.0/0"},
		{"hostlist relay_from_hosts = <; ::/0", "contains ::/0"},
		{"hostlist relay_from_hosts = *", "relay_from_hosts in the Exim config contains *"},
		{"hostlist office = *\nhostlist relay_from_hosts = +office", "relay_from_hosts"},
		{"hostlist relay_from_hosts = 127.0.0.1 : ::::1", ""},
		{"hostlist relay_from_hosts = ", ""},

		{"domainlist relay_to_domains = *", "relay_to_domains in the Exim config contains *"},
		{"domainlist relay_to_domains = <; !example.net ; *", "relay_to_domains"},
		{"domainlist customers = *\ndomainlist relay_to_domains = example.org : +customers", "relay_to_domains"},
		{"domainlist relay_to_domains = *.example.org : example.net", ""},
		{"domainlist relay_to_domains = example.org : !*", ""},
		{"domainlist relay_to_domains =\ndomainlist other = *", ""},
		{"", ""},
	} {
		root := t.TempDir()
		path := writeUnderRoot(t, root, "/etc/exim/exim.conf", tt.config)

		for _, script := range []string{"cat " + path, "exit 1"} {
			opts := DiscoverOptions{Root: root, Postconf: path + ".none", Exim: []string{fakeCommand(t, script)}}
			got := CheckOpenRelay(t.Context(), opts)
			if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
				t.Errorf("config %q, exim runs %q: got the warning %q, want %q", tt.config, script, got, tt.want)
			}
		}
	}
}
