//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// This file writes synthetic mail logs, and searches real ones.

// recipientCounter makes the recipients in rejectLine unique, because repeating a recipient is not a dictionary attack.
var recipientCounter atomic.Uint64

// rejectMessage returns the message that Postfix logs when a client tries a nonexistent recipient.
func rejectMessage(client netip.Addr, recipient string) string {
	return fmt.Sprintf("NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <%s>: "+
		"Recipient address rejected: User unknown in virtual mailbox table; "+
		"from=<s@example.net> to=<%[2]s> proto=ESMTP helo=<h>", client, recipient)
}

// rejectLine returns a log line with a rejectMessage for a new recipient.
func rejectLine(at time.Time, a netip.Addr) string {
	recipient := fmt.Sprintf("x%d@example.org", recipientCounter.Add(1))
	return at.Format("2006-01-02T15:04:05.000000-07:00") + " mx1 postfix/smtpd[7]: " + rejectMessage(a, recipient)
}

// writeRejects appends n lines from rejectLine to the log at path.
func writeRejects(t *testing.T, path string, a netip.Addr, n int) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	for range n {
		if _, err := fmt.Fprintln(f, rejectLine(time.Now(), a)); err != nil {
			t.Fatal(err)
		}
	}
}

// countLines returns how often text occurs in the log at path.
func countLines(t *testing.T, path, text string) int {
	t.Helper()
	return strings.Count(readFile(t, path), text)
}
