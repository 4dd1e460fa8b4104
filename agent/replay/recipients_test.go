package replay

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The logs in testdata/recipients come from real Postfix, amavis and Dovecot. TestRecordRecipientLogs in scripts/lab
// records them, and defines the setups. Each log has these clients:
//
//	198.18.0.1         a mailing to 40 mailboxes, and then to 15 deleted ones
//	198.18.1.1         a message to 15 aliases of deleted mailboxes
//	198.18.2.1         20 guesses, one in each message
//	2001:db8:bad::1    20 guesses, five in each message
func TestVerdictsDoNotDependOnDeliverySetup(t *testing.T) {
	paths, _ := filepath.Glob("testdata/recipients/*.log.gz")
	if len(paths) == 0 {
		t.Fatal("found no logs in testdata/recipients")
	}

	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			result := runReplay(t, "-o", "json", path)
			result.wantExit(t, 0)

			// The log does not distinguish the recipient of always_bcc from a valid one.
			hasBCC := strings.Contains(path, "bcc")

			var blocked []string
			for line := range strings.Lines(result.stdout) {
				var block struct {
					Prefix, Cause string
					Accepted      int
				}
				if err := json.Unmarshal([]byte(line), &block); err != nil {
					t.Fatal(err)
				}
				if block.Prefix != "" {
					// While one of its messages still counts as accepted, an IPv6 address is blocked alone.
					client := strings.Replace(block.Prefix, "::1/128", "::/64", 1)
					blocked = append(blocked, client+" "+block.Cause)
				}
				if block.Accepted != 0 && !hasBCC {
					t.Errorf("%s has %d accepted messages, want 0", block.Prefix, block.Accepted)
				}
			}

			slices.Sort(blocked)
			want := []string{"198.18.2.1/32 dictionary", "2001:db8:bad::/64 dictionary"}
			if !slices.Equal(blocked, want) {
				t.Errorf("replay blocks %q, want %q", blocked, want)
			}
		})
	}
}

func TestPendingRecipientsAreNotCountedAsEvents(t *testing.T) {
	var lines []string
	for _, line := range []string{
		"smtpd[1]: 4AB001: client=unknown[192.0.2.7]",
		"qmgr[2]: 4AB001: from=<a@example.net>, size=9, nrcpt=2 (queue active)",
		"virtual[3]: 4AB001: to=<a@example.org>, relay=virtual, status=deferred (over quota)",
		"virtual[3]: 4AB001: to=<b@example.org>, relay=virtual, status=deferred (over quota)",
		"virtual[3]: 4AB001: to=<a@example.org>, relay=virtual, status=bounced (over quota)",
		"virtual[3]: 4AB001: to=<b@example.org>, relay=virtual, status=sent (delivered to maildir)",
	} {
		lines = append(lines, "2026-03-02T10:00:00Z mx postfix/"+line)
	}

	result := runReplay(t, "-o", "json", writeTempFile(t, "mail.log", joinLines(lines)))
	wantText(t, result.stdout, `"events":2,`)
}
