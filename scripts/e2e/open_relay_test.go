//go:build linux

package e2e

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
)

// TestStatusWarnsAboutOpenRelay checks that status warns about a Postfix whose mynetworks includes the whole internet,
// and not about one that is configured correctly.
func TestStatusWarnsAboutOpenRelay(t *testing.T) {
	t.Parallel()
	for networks, open := range map[string]bool{"127.0.0.0/8, 0.0.0.0/0": true, "127.0.0.0/8": false} {
		t.Run(networks, func(t *testing.T) {
			r := newRig(t, lab.Options{Main: map[string]string{"mynetworks": networks}}, "")
			r.start()

			replies := r.sendCommands(lab.Legitimate4, mxAddr, longTimeouts,
				"EHLO x.example.net", "MAIL FROM:<a@example.net>", "RCPT TO:<b@elsewhere.example>", "QUIT")
			output := strings.Join(replies, "\n")
			if strings.Contains(output, "554") == open {
				t.Fatalf("relaying for an unknown client: want %v, Postfix replied\n%s", open, output)
			}

			warns := func() bool { return strings.Contains(r.warnings(), "this mail server is an open relay") }
			if open {
				r.eventually("status names the open relay", warns)
			} else if warns() {
				t.Error("status names an open relay")
			}
		})
	}
}
