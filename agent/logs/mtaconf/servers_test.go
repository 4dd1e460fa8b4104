package mtaconf

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// installAll returns options for a host with four mail servers. Each has a PROXY listener on another port. Postfix and
// Exim are open relays if relays says so.
func installAll(t *testing.T, relays ...maillog.MTA) DiscoverOptions {
	restrictions, relayDomains := "reject_unauth_destination", "example.org"
	if slices.Contains(relays, maillog.Postfix) {
		restrictions = "permit"
	}
	if slices.Contains(relays, maillog.Exim) {
		relayDomains = "*"
	}

	root := t.TempDir()
	writeUnderRoot(t, root, "/etc/mail/sendmail.cf", "O MaxDaemonChildren=12")
	writeUnderRoot(t, root, "/etc/smtpd.conf", "listen on 192.0.2.25 port 3025 proxy-v2")
	writeUnderRoot(t, root, "/etc/exim/exim.conf",
		"hosts_proxy = *\ndaemon_smtp_ports = 2025\ndomainlist relay_to_domains = "+relayDomains)
	postconf := fakeCommand(t, `case "$*" in
		-M) echo smtp inet n - n - - smtpd;;
		*default_process_limit) echo 100;;
		*-h\ smtpd_relay_restrictions) echo `+restrictions+`;;
		*-h\ mynetworks) echo 198.51.100.0/24 [::]/0 ldap:/etc/postfix/networks.cf;;
		*-h\ mydestination*) echo example.org;;
		*-h\ smtp_helo_name) echo mx.example.org;;
		*smtpd_client_restrictions*) echo smtpd_client_restrictions = reject_rbl_client bl.example.net;;
		*xclient*) echo smtpd_upstream_proxy_protocol = haproxy; echo smtpd_authorized_xclient_hosts = 198.51.100.7;;
		esac`)

	return DiscoverOptions{
		Root:     root,
		Postconf: postconf,
		Doveconf: root + "/none",
		Exim:     []string{fakeCommand(t, "exit 1")},
	}
}

func TestQueriesAskTheRunningServer(t *testing.T) {
	for _, tt := range []struct {
		running    Servers
		limit      string // the server whose process limit applies
		proxyPorts []uint16
	}{
		{nil, "Postfix", []uint16{25, 2025, 3025}},
		{Servers{maillog.Postfix}, "Postfix", []uint16{25}},
		{Servers{maillog.Exim}, "Exim", []uint16{2025}},
		{Servers{maillog.Sendmail}, "Sendmail", nil},
		{Servers{maillog.OpenSMTPD}, "", []uint16{3025}},
		{Servers{maillog.Postfix, maillog.Exim}, "Postfix", []uint16{25, 2025}},
	} {
		t.Run(fmt.Sprint(tt.running), func(t *testing.T) {
			opts := installAll(t)
			opts.Running = tt.running
			asksPostfix := tt.limit == "Postfix"

			limit, err := QueryProcessLimit(t.Context(), []uint16{25}, opts)
			must(t, err)
			if limit.Server != tt.limit {
				t.Errorf("got the process limit of %q, want that of %q", limit.Server, tt.limit)
			}

			proxies, err := QueryProxies(t.Context(), opts)
			must(t, err)
			var ports []uint16
			for _, l := range proxies.Listeners {
				ports = append(ports, l.Port)
			}
			if !slices.Equal(ports, tt.proxyPorts) {
				t.Errorf("got PROXY listeners on the ports %v, want %v", ports, tt.proxyPorts)
			}

			dnsbls, err := RejectingDNSBLs(t.Context(), opts)
			if (len(dnsbls.Sites) > 0) != asksPostfix || IsNotInstalled(err) == asksPostfix {
				t.Errorf("RejectingDNSBLs = %v, %v; want Postfix's lists: %v", dnsbls.Sites, err, asksPostfix)
			}
			if name, _ := HeloName(t.Context(), opts); (name != "") != asksPostfix {
				t.Errorf("HeloName = %q; want Postfix's name: %v", name, asksPostfix)
			}
		})
	}
}

func TestOpenRelayIsReportedOnlyForRunningServer(t *testing.T) {
	both := Servers{maillog.Postfix, maillog.Exim}
	for _, tt := range []struct {
		running Servers
		relay   maillog.MTA
		want    bool
	}{
		{nil, maillog.Postfix, true},
		{nil, maillog.Exim, false},
		{Servers{maillog.Postfix}, maillog.Exim, false},
		{Servers{maillog.Exim}, maillog.Exim, true},
		{Servers{maillog.Exim}, maillog.Postfix, false},
		{Servers{maillog.Sendmail}, maillog.Exim, false},
		{both, maillog.Postfix, true},
		{both, maillog.Exim, true},
	} {
		opts := installAll(t, tt.relay)
		opts.Running = tt.running

		got := CheckOpenRelay(t.Context(), opts)
		if strings.Contains(strings.ToLower(got), tt.relay.String()) != tt.want {
			t.Errorf("%v run, and %v is an open relay: got %q; want a warning: %v", tt.running, tt.relay, got, tt.want)
		}
	}
}

func TestExemptionsOfStoppedPostfixStay(t *testing.T) {
	opts := installAll(t)
	opts.Running = Servers{maillog.Exim}

	nets, notes, err := MyNetworks(t.Context(), opts)
	must(t, err)
	if got, want := fmt.Sprint(nets), "[198.51.100.0/24]"; got != want || len(notes) > 0 {
		t.Errorf("MyNetworks = %s with the notes %q, want %s without notes", got, notes, want)
	}

	domains, _, err := MailDomains(t.Context(), opts)
	must(t, err)
	if want := []string{"example.org"}; !slices.Equal(domains, want) {
		t.Errorf("MailDomains = %q, want %q", domains, want)
	}

	proxies, err := QueryProxies(t.Context(), opts)
	must(t, err)
	if len(proxies.Trusted) != 1 {
		t.Errorf("got the trusted proxies %v, want Postfix's", proxies.Trusted)
	}
}
