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
	f.Add(fail2banActionPrefix + "[postfix] Ban 192.0.2.1\n" + fail2banActionPrefix + "[postfix] Reban 192.0.2.1, action 'x'\n" + fail2banActionPrefix + "[postfix] Unban 192.0.2.1\n")
	f.Add("Mar  2 10:00:00 mx fail2ban.actions[415]: NOTICE [dovecot] Restore Ban ::ffff:192.0.2.1\n")
	f.Add("x [postfix] Ban 192.0.2.9")
	f.Add("fail2ban.actions [1]: NOTICE [postfix] Ban 192.0.2.9")
	f.Fuzz(func(t *testing.T, log string) {
		b := newBanIndex(nil)
		parser := maillog.New(maillog.Options{})
		for line := range bytes.Lines([]byte(log)) {
			line = bytes.TrimRight(line, "\r\n")
			b.addLine(line, func() (time.Time, bool) { return parseBanTime(line, parser, time.Unix(1.8e9, 0)) })
		}
		uncounted := 0
		for a, h := range b.hosts {
			if !a.IsValid() || a.Is4In6() || a.Zone() != "" || len(h.bans) == 0 {
				t.Errorf("%s has the bans %v", a, h.bans)
			}
			uncounted += len(h.bans)
		}
		for jail, n := range b.bansByJail {
			uncounted -= n
			if !IsMailJail(jail) {
				t.Errorf("jail %q is included", jail)
			}
		}
		if uncounted != 0 {
			t.Errorf("the counts %v differ from the bans by %d", b.bansByJail, uncounted)
		}

		text, _, _ := strings.Cut(log, "\n")
		for _, prefix := range []string{
			"2026-03-02 10:00:00,123 fail2ban.filter         [415]: INFO    [postfix] Found ",
			fail2banActionPrefix + "[postfix] Ban user=",
		} {
			if jail, _, a, ok := parseBanLine([]byte(prefix + text)); ok {
				t.Errorf("%q is read as a ban of %s by %q", prefix+text, a, jail)
			}
		}
		jail, begins, a, ok := parseBanLine([]byte(fail2banActionPrefix + "[postfix] Reban 192.0.2.1, " + text))
		if !ok || !begins || jail != "postfix" || a != netip.MustParseAddr("192.0.2.1") {
			t.Errorf("%q changes a ban to one of %s by %q", text, a, jail)
		}
	})
}
