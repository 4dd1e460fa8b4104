package replay

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/lib/jails"
	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/parse/maillog"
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
			if !jails.HasMailName(b.jail) {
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

func TestBansInContainerOutputHaveZoneOfContainer(t *testing.T) {
	// The line says 10:00. At least one of the two zones is not the host's.
	for _, hour := range []int{10, 7} {
		want := time.Date(2026, 3, 2, hour, 0, 0, 0, time.UTC)
		path := filepath.Join(t.TempDir(), "container-json.log")
		record := fmt.Appendf(nil, `{"log":"%s[postfix] Ban 192.0.2.1\n","stream":"stdout","time":%q}`+"\n",
			fail2banActionPrefix, want.Format(time.RFC3339))
		if err := os.WriteFile(path, record, 0o600); err != nil {
			t.Fatal(err)
		}

		log, err := new(oldlogs.Opener).Open(t.Context(), path)
		if err != nil {
			t.Fatal(err)
		}
		defer log.Close()
		log.DetectWrapper(maillog.New(maillog.Options{}), maillog.Auto)

		index := newBanIndex(nil)
		if err := index.readLog(log); err != nil {
			t.Fatal(err)
		}
		if len(index.hosts) != 1 || !index.startTime.Equal(want) {
			t.Errorf("got %d banned hosts from %s, want 1 from %s", len(index.hosts), index.startTime, want)
		}
	}
}
