package maillog

import (
	"strings"
	"testing"
)

func TestLoginNameIsReportedVerbatimOrOmitted(t *testing.T) {
	long := strings.Repeat("a", 61)
	for line, want := range map[string]string{
		`cyrus/imap[7]: event=login.bad r.clienthost=[192.0.2.1] u.username="EXAMPLE\\joe" login.mech=PLAIN error="invalid user"`: `EXAMPLE\joe`,
		`cyrus/imap[7]: event=login.bad r.clienthost=[192.0.2.1] u.username="joe\n" login.mech=PLAIN error="invalid user"`:        "",
		`courieresmtpd: error,relay=192.0.2.1,msg="535 Authentication failed.",cmd: AUTH PLAIN AGpvZQBwdw==`:                      "",
		`courieresmtpd: error,relay=192.0.2.1,msg="535 Authentication failed.",cmd: AUTH PLAIN AGpvZQBwdw== joe`:                  "joe",
		`courieresmtpd: error,relay=192.0.2.1,msg="535 Authentication failed.",cmd: AUTH LOGIN joe`:                               "joe",
		"dovecot: auth: sql(" + long + "...,192.0.2.1): unknown user":                                                             "",
		"dovecot: auth: sql(" + long + "bcd,192.0.2.1): unknown user":                                                             long + "bcd",
		"dovecot: auth: sql(?,192.0.2.1): unknown user":                                                                           "",
		"postfix/smtpd[1]: warning: x[192.0.2.1]: SASL LOGIN authentication failed: x, sasl_username=" + strings.Repeat("a", 255): "",
	} {
		var e Event
		if !New(Options{}).Parse([]byte("Mar  2 10:00:00 mx1 "+line), corpusRef, &e) || e.Kind != AuthFailure || string(e.Login) != want {
			t.Errorf("%s: %s of %q, want %q", line, e.Kind, e.Login, want)
		}
	}
}

// TestLaterLineSuppliesMissingLoginName checks that a failure that was counted without a name gets it exactly once,
// from the next program that logs the failure.
func TestLaterLineSuppliesMissingLoginName(t *testing.T) {
	const server = "postfix/smtpd[1]: warning: x[192.0.2.1]: SASL LOGIN authentication failed: x"
	const auth = "dovecot: auth: sql(anna,192.0.2.1): Password mismatch"
	for name, c := range map[string]struct {
		lines []string
		want  string
	}{
		"name first":  {[]string{auth, server}, "auth_failure anna 1; other  1; "},
		"name second": {[]string{server, auth}, "auth_failure  1; other anna 1; "},
		"two names":   {[]string{server + ", sasl_username=anna", auth}, "auth_failure anna 1; other  1; "},
	} {
		p := New(Options{})
		got := ""
		var e Event
		for _, l := range c.lines {
			if p.Parse([]byte("Mar  2 10:00:00 mx1 "+l), corpusRef, &e) {
				got += e.Kind.String() + " " + string(e.Login) + " " + string('0'+rune(e.Count)) + "; "
			}
		}
		if got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
