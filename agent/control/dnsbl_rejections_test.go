package control

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

func TestAfterUnblock(t *testing.T) {
	client := netip.MustParsePrefix("192.0.2.7/32")
	dictionary := block.Entry{Kind: block.Block, Cause: block.Dictionary}
	logins := block.Entry{Kind: block.Block, Cause: block.AuthBrute}
	listing := block.Entry{Kind: block.Block, Cause: block.DNSBL, List: 1}
	manual := block.Entry{Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll}
	withUsers := &DNSBLReport{WithLogins: []netip.Prefix{client}}
	rejected := &DNSBLReport{Rejections: []DNSBLRejection{{Client: client}}}

	for _, tt := range []struct {
		name   string
		report *DNSBLReport
		entry  block.Entry
		want   string // start of the text; "" for no text
	}{
		{"not rejected", &DNSBLReport{}, dictionary, RetryNotice},
		{"delisted", &DNSBLReport{}, listing, RetryNotice},
		{"rejected", rejected, dictionary, ""},
		{"never blocked", &DNSBLReport{}, block.Entry{Kind: block.Allow}, ""},
		{"office", &DNSBLReport{}, logins, "Its users can log in again."},
		{"listed office", rejected, logins, "Its users can log in again."},
		{"user behind a manual block", withUsers, manual, "Its users can log in again."},
		{"user behind a block of port 25", withUsers, dictionary, ""},
		{"no report", nil, listing, "The mail server may still reject it"},
		{"unchecked peer", &DNSBLReport{Unchecked: []string{"mx2"}}, dictionary, "The sending server usually retries"},
	} {
		got := tt.report.AfterUnblock(client, []block.Entry{tt.entry}, false)
		if !strings.HasPrefix(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: AfterUnblock = %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestBlockMayReturnUnlessAllowlistedForever(t *testing.T) {
	client := netip.MustParsePrefix("192.0.2.7/32")
	office := netip.MustParsePrefix("192.0.2.0/28")
	other := netip.MustParsePrefix("198.51.100.7/32")
	logins := block.Entry{Kind: block.Block, Prefix: client, Cause: block.AuthBrute}
	permanent := block.Entry{Kind: block.Allow, Prefix: office, Stamp: 2}

	for _, tt := range []struct {
		name    string
		entries []block.Entry
		want    bool
	}{
		{"not allowlisted", nil, true},
		{"permanent", []block.Entry{permanent}, false},
		{"temporary", []block.Entry{{Kind: block.Allow, Prefix: office, Until: time.Now().Add(time.Hour)}}, true},
		{"other client", []block.Entry{{Kind: block.Allow, Prefix: other}}, true},
		{"removed", []block.Entry{permanent, {Kind: block.Disallow, Prefix: office, Stamp: 3}}, true},
		{"added again", []block.Entry{permanent, {Kind: block.Disallow, Prefix: office, Stamp: 1}}, false},
	} {
		text := new(DNSBLReport).AfterUnblock(client, append(tt.entries, logins), false)
		if got := strings.Contains(text, "may return"); got != tt.want {
			t.Errorf("%s: %q says that the block may return: %t, want %t", tt.name, text, got, tt.want)
		}
	}
}
