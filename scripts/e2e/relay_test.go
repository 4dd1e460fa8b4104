//go:build linux

package e2e

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
)

// TestOpenRelay: a Postfix that takes the whole world for its own network sends mail of strangers to others, and status says so. One that does not is
// not accused.
func TestOpenRelay(t *testing.T) {
	t.Parallel()
	for networks, open := range map[string]bool{"127.0.0.0/8, 0.0.0.0/0": true, "127.0.0.0/8": false} {
		t.Run(networks, func(t *testing.T) {
			r := newRig(t, lab.Options{Main: map[string]string{"mynetworks": networks}}, "")
			r.start()
			said := strings.Join(lab.Converse(t.Context(), r.top.Net, lab.Honest4, mx, patient, []string{"EHLO x.example.net", "MAIL FROM:<a@example.net>", "RCPT TO:<b@elsewhere.example>", "QUIT"}), "\n")
			if strings.Contains(said, "554") == open {
				t.Fatalf("a stranger relays: want %v, Postfix says\n%s", open, said)
			}
			warns := func() bool {
				return strings.Contains(strings.Join(r.status().Warnings, "\n"), "strangers can send mail to others through this mail server")
			}
			if open {
				r.eventually("status names the open relay", warns)
			} else if warns() {
				t.Error("status names an open relay")
			}
		})
	}
}
