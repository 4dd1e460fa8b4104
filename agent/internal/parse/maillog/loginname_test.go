package maillog

import (
	"fmt"
	"strings"
	"testing"
)

func TestLoginNameIsReportedVerbatimOrOmitted(t *testing.T) {
	const (
		cyrus   = "cyrus/imap[7]: event=login.bad r.clienthost=[192.0.2.1] u.username="
		courier = `courieresmtpd: error,relay=192.0.2.1,msg="535 Authentication failed.",cmd: `
		postfix = "postfix/smtpd[1]: warning: x[192.0.2.1]: SASL LOGIN authentication failed: x, sasl_username="
	)
	long := strings.Repeat("a", 61)

	tests := []struct{ line, want string }{
		{cyrus + `"EXAMPLE\\joe" login.mech=PLAIN error="invalid user"`, `EXAMPLE\joe`},
		{cyrus + `"joe\n" login.mech=PLAIN error="invalid user"`, ""},
		{courier + "AUTH PLAIN AGpvZQBwdw==", ""},
		{courier + "AUTH PLAIN AGpvZQBwdw== joe", "joe"},
		{courier + "AUTH LOGIN joe", "joe"},
		{"dovecot: auth: sql(" + long + "...,192.0.2.1): unknown user", ""},
		{"dovecot: auth: sql(" + long + "bcd,192.0.2.1): unknown user", long + "bcd"},
		{"dovecot: auth: sql(?,192.0.2.1): unknown user", ""},
		{postfix + strings.Repeat("a", 255), ""},
	}
	for _, tt := range tests {
		e := wantEvent(t, New(Options{}), syslogHeader+tt.line, AuthFailure)
		if string(e.Login) != tt.want {
			t.Errorf("Parse(%q) has the login %q, want %q", tt.line, e.Login, tt.want)
		}
	}
}

// TestLaterLineSuppliesMissingLoginName checks that a failure that was counted without a name gets it exactly once,
// from the next program that logs the failure.
func TestLaterLineSuppliesMissingLoginName(t *testing.T) {
	const server = "postfix/smtpd[1]: warning: x[192.0.2.1]: SASL LOGIN authentication failed: x"
	const auth = "dovecot: auth: sql(anna,192.0.2.1): Password mismatch"

	for name, tt := range map[string]struct {
		lines []string
		want  string
	}{
		"name first":  {[]string{auth, server}, "auth_failure anna 1; other  1; "},
		"name second": {[]string{server, auth}, "auth_failure  1; other anna 1; "},
		"two names":   {[]string{server + ", sasl_username=anna", auth}, "auth_failure anna 1; other  1; "},
	} {
		p := New(Options{})
		got := ""
		for _, line := range tt.lines {
			e := parseEvent(p, syslogHeader+line)
			got += fmt.Sprintf("%s %s %d; ", e.Kind, e.Login, e.Count)
		}

		if got != tt.want {
			t.Errorf("%s: the kinds, logins and counts are %q, want %q", name, got, tt.want)
		}
	}
}
