package maillog

import (
	"strings"
	"testing"
)

func TestFailedTLSIsServerFaultOnlyAfterItsError(t *testing.T) {
	const (
		noCertificate = `warning: cannot get RSA certificate from file "/etc/mx.pem": disabling TLS support`
		failed        = "disconnect from CLIENT ehlo=1 starttls=0/1 quit=1 commands=2/3"
		client        = ": user=<>, rip=192.0.2.7, lip=192.0.2.25, session=<s>"
	)
	after := func(warning string, second int, end string) []timedLine {
		return []timedLine{{0, smtpdLine(7, warning)}, {second, smtpdLine(8, end)}}
	}
	otherService := strings.Replace(smtpdLine(7, noCertificate), "postfix/", "postfix/submission/", 1)

	for _, tt := range []struct {
		name  string
		lines []timedLine
		want  Fault // of the last line
	}{
		{"no certificate", after(noCertificate, 60, failed), ServerFault},
		{"wrong key", after(
			"warning: RSA private key in /a does not match public key in /b: disabling TLS support", 60, failed,
		), ServerFault},
		{"none configured", after("warning: No server certs available. TLS won't be enabled", 60, failed), ServerFault},
		{"no chain file", after("warning: error opening chain file: /a: Permission denied", 60, failed), ServerFault},
		{"implicit TLS", []timedLine{{0, smtpdLine(7,
			"warning: Wrapper-mode request dropped from CLIENT for service smtps. TLS context initialization failed.",
		)}}, ServerFault},
		{"Dovecot", []timedLine{
			{0, "dovecot: imap-login: Disconnected: TLS initialization failed. (no auth attempts in 0 secs)" + client},
		}, ServerFault},

		{"no warning", after("connect from CLIENT", 60, failed), NoFault},
		{"old warning", after(noCertificate, 2*3600, failed), NoFault},
		{"another service", []timedLine{{0, otherService}, {60, smtpdLine(8, failed)}}, NoFault},
		{"no STARTTLS", after(noCertificate, 60, "disconnect from CLIENT ehlo=1 quit=1 commands=2"), NoFault},
		{"mail without TLS", after(
			noCertificate, 60, "disconnect from CLIENT ehlo=1 starttls=0/1 mail=1 rcpt=1 commands=3/4",
		), NoFault},
		{"imitated warning", after(
			"warning: non-SMTP command from CLIENT: GET: cannot get x: disabling TLS support", 60, failed,
		), NoFault},
		{"Dovecot, imitated reason", []timedLine{
			{0, "dovecot: imap-login: Disconnected (no auth attempts in 0 secs)" +
				strings.Replace(client, "<>", "<TLS initialization failed.>", 1)},
		}, NoFault},
	} {
		p := New(Options{HoldEvents: true})
		var e Event
		isEvent := false
		for _, line := range tt.lines {
			isEvent = p.Parse(line.bytes(), corpusRef, &e)
		}

		if !isEvent || e.Fault != tt.want {
			t.Errorf("%s: Parse = %v with Fault %v, want an event with %v", tt.name, isEvent, e.Fault, tt.want)
		}
	}
}
