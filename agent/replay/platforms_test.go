package replay

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// The logs in testdata/platforms come from a real Postfix or Exim with the settings of each platform. TestPlatforms in
// scripts/e2e records them, without timestamps. A heading such as "# mail from 198.18.1.1" starts each part.

const platformAttacker = "198.18.0.1"

// A platformLog maps the name of each part to its lines, with the client's address replaced by platformAttacker.
type platformLog map[string]string

func readPlatformLog(t *testing.T, path string) platformLog {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	parts := platformLog{}
	for _, part := range strings.Split("\n"+string(text), "\n# ")[1:] {
		heading, lines, _ := strings.Cut(part, "\n")
		name, client, _ := strings.Cut(heading, " from ")
		parts[name] = strings.ReplaceAll(lines, client, platformAttacker)
	}
	return parts
}

// replay runs the command on the named parts, which follow each other at the given interval.
func (parts platformLog) replay(t *testing.T, interval time.Duration, names []string, flags ...string) string {
	t.Helper()
	var log strings.Builder
	at := time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)
	for _, name := range names {
		for line := range strings.SplitSeq(strings.TrimSpace(parts[name]), "\n") {
			fmt.Fprintln(&log, at.Format(time.DateTime), line)
		}
		at = at.Add(interval)
	}

	result := runReplay(t, append(flags, "-o", "json", writeTempFile(t, "mail.log", log.String()))...)
	result.wantExit(t, 0)
	return result.stdout
}

func TestPlatformLogs(t *testing.T) {
	paths, _ := filepath.Glob("testdata/platforms/*.log")
	if len(paths) == 0 {
		t.Fatal("found no logs in testdata/platforms")
	}

	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			parts := readPlatformLog(t, path)
			const untilTrial = 20 * time.Minute

			withMail := parts.replay(t, untilTrial, []string{"attack", "mail"})
			wantText(t, withMail, `"prefix":"`+platformAttacker+`/32","cause":"dictionary"`, `"accepted":1,`, `"lifted"`)
			wantNoText(t, withMail, `"notices"`)

			if parts["spam"] != "" {
				withSpam := parts.replay(t, untilTrial, []string{"attack", "spam"})
				wantText(t, withSpam, `"accepted":0,`)

				// An after-queue filter gets a message only after Postfix has accepted it.
				if hasAfterQueueFilter := strings.Contains(parts["spam"], ":10024"); !hasAfterQueueFilter {
					wantNoText(t, withSpam, `"lifted"`)
				}
			}
			if parts["login"] != "" {
				logins := parts.replay(t, time.Second, strings.Fields(strings.Repeat("login ", 20)))
				wantText(t, logins, `"logins":20,`)
				wantNoText(t, logins, `"notices"`)
			}
		})
	}
}

// Each case removes or rewords something that the parser needs in the log of a platform.
func TestReplayReportsWhatItCannotSee(t *testing.T) {
	for _, tt := range []struct {
		platform, part string
		old, new, want string
	}{
		{"mailscanner", "mail", "MailScanner[", "OtherScanner[", "messages arrive, but none counts as accepted"},
		{"efa", "mail", "MailScanner[", "OtherScanner[", "messages arrive, but none counts as accepted"},
		{"plesk", "mail", "/qmgr[", "/other[", "messages arrive, but none counts as accepted"},
		{"hestia", "login", ":user1@example.org", "", "successful logins are logged without a user name"},
		{"cpanel", "attack", "No such person at this address.", "Niemand zu Hause", `\"niemand zu hause\" (480)`},
		{
			"proxmox", "attack", "550 5.1.1 <x", "450 4.1.1 <x",
			`\"unverified address recipient address lookup failed\" (480)`,
		},
	} {
		t.Run(tt.platform, func(t *testing.T) {
			parts := readPlatformLog(t, "testdata/platforms/"+tt.platform+".log")
			lines := strings.ReplaceAll(parts[tt.part], tt.old, tt.new)
			lines = strings.ReplaceAll(lines, "undeliverable address", "unverified address")

			var names []string
			for i := range 40 {
				names = append(names, fmt.Sprint(i))
				parts[names[i]] = strings.ReplaceAll(lines, "<x", fmt.Sprintf("<x%d.", i))
			}
			wantText(t, parts.replay(t, time.Minute, names), tt.want)
		})
	}
}

func TestQuarantinedSpamAloneRaisesNoNotice(t *testing.T) {
	for _, platform := range []string{"mailscanner", "efa", "mailcow"} {
		parts := readPlatformLog(t, "testdata/platforms/"+platform+".log")
		output := parts.replay(t, time.Minute, strings.Fields(strings.Repeat("spam ", 100)))
		wantNoText(t, output, `"notices"`)
	}
}

func TestEventsAfter2100AreAnError(t *testing.T) {
	line := "2110-03-02T10:00:00Z mx1 postfix/smtpd[7]: " + unknownRecipientLine(platformAttacker, "x") + "\n"
	result := runReplay(t, writeTempFile(t, "mail.log", line))
	result.wantExit(t, 1)
	wantText(t, result.stderr, "1 event dated after 2100")
}
