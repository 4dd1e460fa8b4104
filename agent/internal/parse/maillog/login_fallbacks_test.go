package maillog

import (
	"testing"
	"time"
)

// countPasswords returns the failed logins and the passwords in lines that are two seconds apart.
func countPasswords(lines []string) (failures, passwords int) {
	p := New(Options{HoldEvents: true})
	var e Event
	count := func() {
		if e.Kind == AuthFailure {
			failures += e.Count
			passwords += e.Passwords()
		}
	}

	at := time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)
	for _, text := range lines {
		at = at.Add(2 * time.Second)
		line := []byte(at.Format(time.RFC3339) + " mx1 " + text)
		for p.ReleaseBefore(line, at, &e) != nil {
			count()
		}
		if p.Parse(line, at, &e) {
			count()
		}
	}
	for p.ReleaseAt(time.Time{}, &e) != nil {
		count()
	}
	return failures, passwords
}

func TestThreeMechanismsInOneSessionAreOnePassword(t *testing.T) {
	const (
		threeAttempts = "Disconnected (auth failed, 3 attempts in 14 secs)"
		fourAttempts  = "Disconnected (auth failed, 4 attempts in 29 secs)"
		oneAttempt    = "Disconnected (auth failed, 1 attempts in 2 secs)"
	)
	passdb := passdbLine("passwd-file", "anna", "a")
	pam := pamLine("pam_unix", "failure", "anna")
	plain := saslFailureLine(7, "PLAIN", "anna")

	for _, tt := range []struct {
		name                        string
		lines                       []string
		wantFailures, wantPasswords int
	}{
		{"a summary of three", []string{imapLine(threeAttempts, "anna", "a")}, 3, 1},
		{"a summary of four", []string{imapLine(fourAttempts, "anna", "a")}, 4, 2},
		{"two summaries", []string{imapLine(oneAttempt, "anna", "a"), imapLine(oneAttempt, "anna", "b")}, 2, 2},
		{"auth_verbose", []string{passdb, passdb, passdb, imapLine(threeAttempts, "anna", "a")}, 3, 1},
		{"PAM", []string{pam, pam, pam, imapLine(threeAttempts, "anna", "a")}, 3, 1},
		{"PAM in two sessions", []string{pam, imapLine(oneAttempt, "anna", "a"), pam, imapLine(oneAttempt, "anna", "b")}, 2, 2},
		{"two mechanisms", []string{plain, saslFailureLine(7, "LOGIN", "anna")}, 2, 1},
		{"one mechanism twice", []string{plain, plain}, 2, 2},
		{"another session", []string{plain, saslFailureLine(8, "LOGIN", "anna")}, 2, 2},
		{"another name", []string{plain, saslFailureLine(7, "LOGIN", "ben")}, 2, 2},
	} {
		failures, passwords := countPasswords(tt.lines)
		if failures != tt.wantFailures || passwords != tt.wantPasswords {
			t.Errorf("%s: %d failures with %d passwords, want %d with %d",
				tt.name, failures, passwords, tt.wantFailures, tt.wantPasswords)
		}
	}
}

func TestDovecotLogsTheTimeOfItsFailures(t *testing.T) {
	line := syslogHeader + imapLine("Disconnected (auth failed, 21 attempts in 68 secs)", "anna", "a")
	if e := parseEvent(New(Options{}), line); e.Seconds != 68 {
		t.Errorf("Parse(%q) yields %d seconds, want 68", line, e.Seconds)
	}
}
