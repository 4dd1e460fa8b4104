package replay

import (
	"bytes"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const fail2banActionPrefix = "2026-03-02 10:00:00,123 fail2ban.actions        [415]: NOTICE  "

// FuzzFail2banLog checks that any log yields a consistent index, and that text which a client controls, such as a user
// name in a filter's message, is never read as a ban.
func FuzzFail2banLog(f *testing.F) {
	f.Add(fail2banActionPrefix + "[postfix] Ban 192.0.2.1\n" +
		fail2banActionPrefix + "[postfix] Reban 192.0.2.1, action 'x'\n" +
		fail2banActionPrefix + "[postfix] Unban 192.0.2.1\n")
	f.Add("Mar  2 10:00:00 mx fail2ban.actions[415]: NOTICE [dovecot] Restore Ban ::ffff:192.0.2.1\n")
	f.Add("x [postfix] Ban 192.0.2.9")
	f.Add("fail2ban.actions [1]: NOTICE [postfix] Ban 192.0.2.9")

	f.Fuzz(func(t *testing.T, log string) {
		wantConsistentIndex(t, indexBans(log))

		firstLine, _, _ := strings.Cut(log, "\n")
		wantNoForgedBan(t, firstLine)
	})
}

func indexBans(log string) *banIndex {
	index := newBanIndex(nil)
	parser := maillog.New(maillog.Options{})
	now := time.Date(2027, 1, 15, 8, 0, 0, 0, time.UTC)

	for line := range bytes.Lines([]byte(log)) {
		line = bytes.TrimRight(line, "\r\n")
		parseTime := func() (time.Time, bool) { return parseBanTime(line, parser, now) }
		index.addLine(line, parseTime)
	}
	return index
}

// wantConsistentIndex checks that index holds only plain addresses with bans by mail jails.
func wantConsistentIndex(t *testing.T, index *banIndex) {
	t.Helper()
	for addr, host := range index.hosts {
		if !addr.IsValid() || addr.Is4In6() || addr.Zone() != "" {
			t.Errorf("the index has the host %s, want only plain IP addresses", addr)
		}
		if len(host.bans) == 0 {
			t.Errorf("the index has the host %s without a ban", addr)
		}
		for _, b := range host.bans {
			if !IsMailJail(b.jail) {
				t.Errorf("jail %q is included, want only mail jails", b.jail)
			}
		}
	}
}

// wantNoForgedBan checks that text in the place of a user name neither forges a ban nor changes one.
func wantNoForgedBan(t *testing.T, text string) {
	t.Helper()
	for _, prefix := range []string{
		"2026-03-02 10:00:00,123 fail2ban.filter         [415]: INFO    [postfix] Found ",
		fail2banActionPrefix + "[postfix] Ban user=",
	} {
		if jail, _, addr, ok := parseBanLine([]byte(prefix + text)); ok {
			t.Errorf("%q is read as a ban of %s by %q", prefix+text, addr, jail)
		}
	}

	jail, begins, addr, ok := parseBanLine([]byte(fail2banActionPrefix + "[postfix] Reban 192.0.2.1, " + text))
	isUnchanged := begins && jail == "postfix" && addr == netip.MustParseAddr("192.0.2.1")
	if !ok || !isUnchanged {
		t.Errorf("%q changes a ban to one of %s by %q", text, addr, jail)
	}
}
